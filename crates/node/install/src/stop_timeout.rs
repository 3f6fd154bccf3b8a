//! Check of OpenRC's stop timeout against the kubelet's shutdown grace period. Only systemd lets a member extend it.

use std::time::Duration;

use engenho_cli::component::kubelet_config;

use super::Init;
use super::files::Root;
use super::settings::Configuration;

/// The default of `retry` in `engenho.openrc`.
const OPENRC_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the member's own shutdown, after its pods have stopped.
const MEMBER_STOP: Duration = Duration::from_secs(30);

/// Returns a warning if the init system could kill the member while it stops pods.
pub(crate) fn warning(init: Init, root: &Root, configuration: &Configuration) -> Option<String> {
    let path = configuration
        .text("kubelet-config")
        .filter(|_| matches!(init, Init::Openrc))?;
    // A disk image may not have the file yet.
    let read =
        kubelet_config(Some(root.path(path).as_path())).or_else(|_| kubelet_config(Some(std::path::Path::new(path))));
    for_period(read.ok()?.tuning.shutdown_period())
}

fn for_period(period: Duration) -> Option<String> {
    let needed = period.saturating_add(MEMBER_STOP);
    (needed > OPENRC_TIMEOUT).then(|| {
        format!(
            "pods get {} s at shutdown, but by default OpenRC kills the member after {} s: \
             set retry=\"TERM/{}/KILL/5\" in /etc/conf.d/engenho, and restart the service",
            period.as_secs(),
            OPENRC_TIMEOUT.as_secs(),
            needed.as_secs()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_grace_period_gets_the_openrc_setting_that_fits() {
        assert!(include_str!("engenho.openrc").contains(&format!("TERM/{}/", OPENRC_TIMEOUT.as_secs())));
        assert_eq!(for_period(Duration::from_secs(30)), None);
        assert!(
            for_period(Duration::from_secs(180))
                .unwrap()
                .contains("retry=\"TERM/210/KILL/5\"")
        );
    }
}

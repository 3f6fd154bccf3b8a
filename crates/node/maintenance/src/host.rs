//! The member's host, and the proof that the member may reboot it or power it off.

use std::net::IpAddr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use foundation::input;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

/// The unit that `engenho install`, the packages and the NixOS module write.
const UNIT: &str = "engenho.service";
/// Files that only a container has. One that runs systemd has the first.
const CONTAINER_MARKS: [&str; 3] = ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"];
const PROGRAM_DEADLINE: Duration = Duration::from_secs(20);

/// The running member, as the binary composes it.
pub trait Host: Send + Sync + 'static {
    /// Returns the systemd service whose main process this is, by the word of systemd as PID 1.
    fn service(&self) -> BoxFuture<'_, Option<String>>;
    /// Asks the gateway's clients at these virtual IPs to close their connections.
    fn close_connections(&self, addresses: Vec<IpAddr>) -> BoxFuture<'_, ()>;
    /// Stops the containers within `limit`. Their pods run again after the member's next start.
    fn stop_pods(&self, limit: Duration) -> BoxFuture<'_, ()>;
    /// Unmounts the volumes and stops their data path.
    fn stop_volumes(&self, deadline: Instant) -> BoxFuture<'_, ()>;
    /// Restarts the member's process.
    fn restart(&self);
    /// Ends the member's process.
    fn stop(&self);
}

async fn run(program: &str, argument: &str) -> Result<Output> {
    let mut command = tokio::process::Command::new(program);
    command.arg(argument).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(PROGRAM_DEADLINE, command.output()).await;
    let output = output.with_context(|| format!("`{program} {argument}` timed out"))?;
    output.with_context(|| format!("failed to run {program}"))
}

/// Proof that this process is the installed service of a host that is no container. Nothing else reaches `systemctl`.
pub(crate) struct InstalledService(());

/// `container` is the output of `systemd-detect-virt --container`. Any doubt counts as a container.
fn is_proven(service: &str, container: &[u8]) -> bool {
    service == UNIT && container.trim_ascii() == b"none"
}

/// systemd could not be asked, although this process looks like its service.
pub(crate) struct Unknown;

impl InstalledService {
    /// Returns `None` if this process is not the installed service.
    pub(crate) async fn prove(host: &dyn Host) -> Result<Option<Self>, Unknown> {
        if CONTAINER_MARKS.iter().any(|mark| Path::new(mark).exists()) {
            return Ok(None);
        }
        let Some(service) = host.service().await else {
            let cgroups = input::read_to_string("/proc/self/cgroup", input::FILE_BYTES_MAX).unwrap_or_default();
            let is_in_unit = cgroups.contains(&format!("/{UNIT}")) && std::os::unix::process::parent_id() == 1;
            return if is_in_unit { Err(Unknown) } else { Ok(None) };
        };
        let container = run("systemd-detect-virt", "--container").await.map_err(|_| Unknown)?;
        Ok(is_proven(&service, &container.stdout).then_some(Self(())))
    }

    async fn systemctl(&self, verb: &str) -> Result<()> {
        let output = run("systemctl", verb).await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "`systemctl {verb}` failed: {:.300}",
            error.trim()
        );
        Ok(())
    }

    pub(crate) async fn reboot(&self) -> Result<()> {
        self.systemctl("reboot").await
    }

    pub(crate) async fn power_off(&self) -> Result<()> {
        self.systemctl("poweroff").await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_installed_service_outside_a_container_controls_its_host() {
        assert!(is_proven(UNIT, b"none\n"));
        for (service, container) in [("ci-runner.service", "none\n"), (UNIT, "lxc\n"), (UNIT, "")] {
            assert!(!is_proven(service, container.as_bytes()), "{service} {container}");
        }
    }
}

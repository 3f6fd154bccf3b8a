//! The service's place in the boot and the shutdown: it starts after VPNs and network shares, and stops before them.
//!
//! For systemd, these are drop-ins, because a unit cannot name all instances of a template. `install` writes them, and
//! so does the member when it starts: an upgrade replaces only the binary, and other units are not from `install`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use futures_util::future::BoxFuture;

use super::files::Root;
use super::{Init, service};

const SERVICE: &str = "engenho.service";
/// The unit that releases the volumes at a shutdown that finds the member stopped.
const VOLUMES_SERVICE: &str = "engenho-volumes.service";
const PERSISTENT: &str = "/etc/systemd/system";
const VOLATILE: &str = "/run/systemd/system";
/// The start of a comment in each definition that `install` writes.
const MARK: &str = "# Written by `engenho install`";

const SHARES: &str = "remote-fs.target autofs.service";
const VPNS: &str = "tailscaled.service snap.tailscale.tailscaled.service wg-quick.target zerotier-one.service \
    zerotierone.service netbird.service netclient.service openvpn.service nebula.service dnclient.service \
    tinc.service strongswan.service strongswan-starter.service ipsec.service yggdrasil.service husarnet.service \
    twingate.service warp-svc.service";
/// Templates, and the name prefixes that NixOS uses in their place.
const VPN_FAMILIES: &str = "wg-quick@ openvpn@ openvpn-client@ openvpn-server@ nebula@ netbird@ tinc@ innernet@ \
    wg-quick- wireguard- openvpn-";

/// The last line of `depend` in the OpenRC scripts of 0.4.0 and earlier.
const OPENRC_LAST: &str = "    after net firewall containerd crio\n";
/// The lines that follow it. Each instance of a multiplexed service is a link named `SERVICE.INSTANCE`.
pub(super) const OPENRC: &str = r#"    # Network shares and VPNs must outlast the pods.
    after netmount nfsmount autofs
    for name in tailscale tailscaled wg-quick zerotier zerotier-one netbird openvpn nebula tincd strongswan yggdrasil; do
        for script in "/etc/init.d/$name" "/etc/init.d/$name".*; do
            if [ -e "$script" ]; then after "${script##*/}"; fi
        done
    done
"#;

/// Returns the paths and texts of the drop-ins in `units` that order `service`.
fn drop_ins_of(units: &str, service: &str) -> Vec<(PathBuf, String)> {
    let name = format!("{}-ordering.conf", service.trim_end_matches(".service"));
    let file = |unit: &str, rules: &str| {
        let text = format!("# Written by engenho. Network shares and VPNs must outlast its pods.\n[Unit]\n{rules}\n");
        (Path::new(units).join(format!("{unit}.d")).join(&name), text)
    };
    let after = format!("After={SHARES}\nAfter={VPNS}");
    let before = format!("Before={service} {VOLUMES_SERVICE}");
    let mut all = vec![file(service, &after), file(VOLUMES_SERVICE, &after)];
    all.extend(
        VPN_FAMILIES
            .split(' ')
            .map(|family| file(&format!("{family}.service"), &before)),
    );
    all
}

/// Returns the paths and texts of the files that `install` writes beside the service's definition.
pub(super) fn drop_ins(init: Init) -> Vec<(PathBuf, String)> {
    match init {
        Init::Systemd => drop_ins_of(PERSISTENT, SERVICE),
        Init::Openrc => Vec::new(),
    }
}

/// Removes those files, and the directories that they leave empty.
pub(super) fn remove(init: Init, root: &Root) -> Result<()> {
    for (path, _) in drop_ins(init) {
        root.remove(&path)?;
        let _ = std::fs::remove_dir(root.path(path.with_file_name("")));
    }
    Ok(())
}

/// Writes the drop-ins that differ, and returns whether there were any. A link, such as one to `/dev/null`, stays.
fn write(root: &Root, units: &str, service: &str) -> Result<bool> {
    let mut has_changed = false;
    for (path, text) in drop_ins_of(units, service) {
        if !root.path(&path).is_symlink() && root.read(&path)?.as_ref() != Some(&text) {
            root.write(&path, text.as_bytes(), 0o644)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}

/// Returns the service's definition, if `install` wrote it.
fn own_definition(init: Init, root: &Root) -> Option<String> {
    root.read(init.paths().0).ok()?.filter(|text| text.contains(MARK))
}

/// Orders a systemd service, and returns whether a file has changed. Only the unit of `install` gets files that last.
fn update_systemd(root: &Root, service: &str) -> Result<bool> {
    if service == SERVICE
        && own_definition(Init::Systemd, root).is_some()
        && let Ok(has_changed) = write(root, PERSISTENT, service)
    {
        return Ok(has_changed);
    }
    write(root, VOLATILE, service)
}

/// Adds the ordering to the OpenRC script of an earlier release.
fn update_openrc(root: &Root) -> Result<()> {
    let end = format!("{OPENRC_LAST}}}");
    match own_definition(Init::Openrc, root).filter(|text| text.contains(&end)) {
        Some(text) => {
            let text = text.replace(&end, &format!("{OPENRC_LAST}{OPENRC}}}"));
            root.write(Init::Openrc.paths().0, text.as_bytes(), 0o755)
        }
        None => Ok(()),
    }
}

/// Orders the service that this member runs as, if it is one. Never returns.
pub fn order_own_service() -> BoxFuture<'static, ()> {
    Box::pin(async {
        let own = engenho_volume_agent::systemd_service().await;
        let update = move || {
            let root = Root::new(None);
            match own {
                Some(own) if update_systemd(&root, &own)? => service::run("systemctl daemon-reload").map(drop),
                None if std::env::var_os("RC_SVCNAME").is_some_and(|name| name == "engenho") => update_openrc(&root),
                _ => Ok(()),
            }
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(update).await {
            tracing::warn!(error = %format!("{error:#}"), "failed to order the service after VPNs and network shares");
        }
        std::future::pending::<()>().await;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_orders_the_service_of_an_earlier_release_as_install_does() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root::new(Some(dir.path().to_owned()));
        assert!(update_systemd(&root, SERVICE).unwrap());
        assert!(root.path(VOLATILE).exists() && !root.path(PERSISTENT).exists());

        let definition = |init: Init| init.definition("/bin/engenho", Path::new("/data")).0;
        for init in [Init::Systemd, Init::Openrc] {
            let earlier = definition(init).replace(OPENRC, "");
            root.write(init.paths().0, earlier.as_bytes(), 0o644).unwrap();
        }
        for is_first in [true, false] {
            assert_eq!(update_systemd(&root, SERVICE).unwrap(), is_first);
            update_openrc(&root).unwrap();
        }
        for (path, text) in drop_ins(Init::Systemd) {
            assert_eq!(root.read(path).unwrap(), Some(text));
        }
        let script = root.read(Init::Openrc.paths().0).unwrap().unwrap();
        assert!(script.contains("after netmount") && script == definition(Init::Openrc));
    }
}

//! Teardown of the pod network, for `engenho reset`.

use std::fs;
use std::io::ErrorKind;

use futures_util::future::BoxFuture;
use netlink_packet_route::link::InfoKind;

use crate::blocking::blocking;
use crate::error::Error;
use crate::external::ExternalPlugins;
use crate::kernel::{Kernel, Link, sysctl};
use crate::options::{Encryption, Options};
use crate::pods::{Pods, source_guard};
use crate::settings::Settings;
use crate::{firewall, loopback, managers, masquerade, overlay, plugin, wireguard};

/// Removes every interface, address, route, nftables rule and file that this crate created on the host, and restores
/// the sysctls. Use it when a node is removed permanently, after its pods have stopped.
///
/// # Errors
/// Returns the first failure. The remaining steps still run, and calling again is safe.
pub fn reset(options: &Options) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        options.validate()?;
        let dir = options.state_dir.clone();
        let mut first = Ok(());
        if let Some(foreign) = &options.foreign {
            first = first.and(ExternalPlugins::new(foreign, &dir).retain(&[]).await);
        }
        if let Some(chain) = ExternalPlugins::installed(options) {
            first = first.and(chain.detach_others(&[]).await);
        }
        let kernel = Kernel::open()?;
        let tunnel = options.tunnel.as_ref().map(|tunnel| tunnel.interface.as_str());
        first = first.and(overlay::clear(&kernel, tunnel).await);
        first = first.and(Pods::new(&dir).clear(&options.bridge).await);
        for name in [options.bridge.as_str()]
            .into_iter()
            .chain(options.service_interfaces())
        {
            first = first.and(kernel.delete_link(name).await);
        }
        first = first.and(blocking(|| Ok(engenho_nft::hostports::reset()?)).await);
        first = first.and(blocking(|| Ok(masquerade::remove()?)).await);
        first = first.and(blocking(|| Ok(overlay::guard::remove()?)).await);
        first = first.and(blocking(source_guard::remove).await);
        // Encryption may have been on at any time.
        first = first.and(wireguard::remove(&kernel, &dir).await);
        first = first.and(blocking(loopback::remove).await);
        let encrypted = Options {
            encryption: Some(Encryption::default()),
            ..options.clone()
        };
        firewall::close(&encrypted).await;
        let links = kernel.links().await?;
        let install = options.install.clone();
        let copy = options.settings_copy.clone();
        let files = move || {
            let uninstalled = install.as_ref().map_or(Ok(()), plugin::uninstall);
            // Other virtual networks need forwarding too, and may have found it already enabled.
            let shared = links.iter().any(is_foreign_router);
            let restored = sysctl::SavedSysctls::new(&dir).restore(|path| shared && path.contains("forward"));
            let uninstalled = uninstalled.and(managers::remove(managers::OF_PODS));
            let removed = Settings::remove(&dir).and(crate::files::remove_leftovers(&dir));
            let removed = removed.and(copy.as_deref().map_or(Ok(()), crate::files::remove));
            for name in ["leases.lock", "sysctls.lock", "hostports.lock", source_guard::LOCK] {
                let _ = fs::remove_file(dir.join(name));
            }
            let _ = fs::remove_dir(dir.join("attached"));
            let _ = fs::remove_dir_all(dir.join("hostports"));
            let emptied = match fs::remove_dir(&dir) {
                // A non-empty directory holds another program's files.
                Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
                    Err(Error::file(&dir)(error))
                }
                _ => Ok(()),
            };
            uninstalled.and(restored).and(removed).and(emptied)
        };
        first.and(blocking(files).await)
    })
}

/// Returns whether `link` indicates that another program forwards packets through this host.
pub(crate) fn is_foreign_router(link: &Link) -> bool {
    matches!(link.kind, Some(InfoKind::Bridge | InfoKind::Tun | InfoKind::Wireguard))
}

//! Taking everything away again.

use std::fs;
use std::io::ErrorKind;

use netlink_packet_route::link::InfoKind;

use crate::blocking::blocking;
use crate::error::Error;
use crate::foreign::Plugins;
use crate::kernel::{Kernel, Link, sysctl};
use crate::options::{Encryption, Options};
use crate::pods::Pods;
use crate::settings::Settings;
use crate::{firewall, masquerade, overlay, plugin, wireguard};

/// Removes all that this crate ever made on the machine: interfaces, addresses, routes, packet filter rules, files; and
/// puts settings of the kernel back. For a node that leaves for good: its pods must have ended before.
///
/// # Errors
/// The first thing that could not be removed. All others are gone nevertheless, and calling again is fine.
pub async fn reset(options: &Options) -> Result<(), Error> {
    options.validate()?;
    let dir = options.state_dir.clone();
    let mut first = Ok(());
    if let Some(foreign) = &options.foreign {
        first = first.and(Plugins::new(foreign, &dir).retain(&[]).await);
    }
    let kernel = Kernel::open()?;
    let tunnel = options.tunnel.as_ref().map(|tunnel| tunnel.interface.as_str());
    first = first.and(overlay::clear(&kernel, tunnel).await);
    first = first.and(Pods::new(&dir).clear(&options.bridge).await);
    for name in [&options.bridge, &options.service_interface] {
        first = first.and(kernel.delete_link(name).await);
    }
    first = first.and(blocking(|| Ok(engenho_nft::hostports::reset()?)).await);
    first = first.and(blocking(|| Ok(masquerade::remove()?)).await);
    first = first.and(blocking(|| Ok(overlay::guard::remove()?)).await);
    // Encryption may have been on at any time.
    first = first.and(wireguard::remove(&kernel, &dir).await);
    let encrypted = Options {
        encryption: Some(Encryption::default()),
        ..options.clone()
    };
    firewall::close(&encrypted).await;
    let links = kernel.links().await?;
    let install = options.install.clone();
    let files = move || {
        let uninstalled = install.as_ref().map_or(Ok(()), plugin::uninstall);
        // Other programs that make networks need forwarding as well, and may have found it switched on.
        let shared = links.iter().any(is_of_others);
        let restored = sysctl::Before::new(&dir).restore(|path| shared && path.contains("forward"));
        let removed = Settings::remove(&dir);
        for name in ["leases.lock", "sysctls.lock", "hostports.lock"] {
            let _ = fs::remove_file(dir.join(name));
        }
        let _ = fs::remove_dir(dir.join("attached"));
        let _ = fs::remove_dir_all(dir.join("hostports"));
        let emptied = match fs::remove_dir(&dir) {
            // Somebody else keeps something there.
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
                Err(Error::file(&dir)(error))
            }
            _ => Ok(()),
        };
        uninstalled.and(restored).and(removed).and(emptied)
    };
    first.and(blocking(files).await)
}

/// Whether an interface shows that somebody else leads packets through this machine.
pub(crate) fn is_of_others(link: &Link) -> bool {
    matches!(link.kind, Some(InfoKind::Bridge | InfoKind::Tun | InfoKind::Wireguard))
}

//! What the machine lacks for a network of pods, found by trying.

use std::fmt;

use crate::bandwidth::Limit;
use crate::error::Error;
use crate::foreign::Plugins;
use crate::kernel::{Kernel, TunnelLink, scratch, sysctl};
use crate::options::Options;
use crate::{names, wireguard};

/// The name of the bridge that is tried. It is alone in its network namespace.
const PROBE: &str = "probe";
/// Its MTU, in bytes.
const MTU: u32 = 1450;

/// Something that is missing, and what will not work without it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// What was tried, and what the kernel said.
    pub what: String,
    /// What will not work.
    pub without: &'static str,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.without)
    }
}

/// Tries all that pods' network needs of the kernel, in a network namespace that is gone afterwards. The packet filter is
/// not among it: who uses it says what it lacks.
pub async fn missing(options: &Options) -> Vec<Missing> {
    let mut missing = Vec::new();
    let mut note = |what: String, without: &'static str| missing.push(Missing { what, without });
    let forwarding = "ipv4/ip_forward";
    if sysctl::read(forwarding).is_none_or(|value| value != "1") && !sysctl::is_writable(forwarding) {
        note(
            format!("/proc/sys/net/{forwarding} is off and cannot be written"),
            "pods reach this machine only",
        );
    }
    let kernel = match scratch(Kernel::open).await.flatten() {
        Ok(kernel) => kernel,
        Err(error) => {
            let without = "no pod can have a network of its own (root, or CAP_SYS_ADMIN and CAP_NET_ADMIN, is needed)";
            note(error.to_string(), without);
            return missing;
        }
    };
    if let Some(foreign) = &options.foreign {
        if let Err(error) = Plugins::new(foreign, &options.state_dir).ready().await {
            note(
                error.to_string(),
                "no pod can be on the network until its plugins are there",
            );
        }
        return missing;
    }
    if let Err(error) = pods(&kernel).await {
        note(error.to_string(), "no pod can be on the network");
    }
    if let Some(tunnel) = &options.tunnel {
        let link = TunnelLink {
            vni: tunnel.vni,
            port: tunnel.port,
            ..TunnelLink::default()
        };
        if let Err(error) = kernel
            .ensure_tunnel("tunnel", link, names::tunnel_mac(PROBE), MTU)
            .await
        {
            note(
                error.to_string(),
                "pods reach pods of other nodes only by direct routes",
            );
        }
    }
    if options.encryption.is_some()
        && let Err(error) = wireguard::probe(&kernel).await
    {
        note(
            error.to_string(),
            "pods do not reach members with encryption: load the module `wireguard` or `tun`",
        );
    }
    if let Err(error) = limits(&kernel).await {
        note(
            error.to_string(),
            "pods whose annotations limit their bandwidth cannot start",
        );
    }
    missing
}

async fn pods(kernel: &Kernel) -> Result<(), Error> {
    let bridge = kernel.ensure_bridge(PROBE, names::bridge_mac(PROBE), Some(MTU)).await?;
    kernel.try_port(&bridge).await
}

async fn limits(kernel: &Kernel) -> Result<(), Error> {
    let bridge = kernel.ensure_bridge(PROBE, names::bridge_mac(PROBE), Some(MTU)).await?;
    let limit = Limit::new(1_000_000, None);
    kernel.limit_sending(bridge.index, PROBE, limit).await?;
    kernel.limit_receiving(bridge.index, PROBE, "shaper", limit).await
}

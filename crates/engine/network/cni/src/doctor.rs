//! Pod network prerequisites for `engenho doctor`, probed in a scratch network namespace.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::bandwidth::Limit;
use crate::error::Error;
use crate::external::ExternalPlugins;
use crate::firewall::inspect_firewalls;
use crate::kernel::{Kernel, VxlanLink, scratch, sysctl};
use crate::options::Options;
use crate::{names, wireguard};

/// Name of the probe bridge. It cannot collide, because the namespace is empty.
const PROBE: &str = "probe";
/// MTU of the probe interfaces, in bytes.
const MTU: u32 = 1450;

/// A missing prerequisite of the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingPrerequisite {
    /// The failed operation and the kernel's error.
    pub what: String,
    /// The functionality that is unavailable as a result.
    pub without: &'static str,
}

impl fmt::Display for MissingPrerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.without)
    }
}

/// Probes the kernel features that the pod network needs, in a scratch network namespace. nftables is not probed here;
/// the proxy has its own probe.
pub fn missing(options: &Options) -> BoxFuture<'_, Vec<MissingPrerequisite>> {
    Box::pin(async move {
        let mut missing = Vec::new();
        let mut note = |what: String, without: &'static str| missing.push(MissingPrerequisite { what, without });
        let forwarding = "ipv4/ip_forward";
        if sysctl::read(forwarding).is_none_or(|value| value != "1") && !sysctl::is_writable(forwarding) {
            note(
                format!("/proc/sys/net/{forwarding} is disabled and read-only"),
                "pods can reach only this host",
            );
        }
        let kernel = match scratch(Kernel::open).await.flatten() {
            Ok(kernel) => kernel,
            Err(error) => {
                let without =
                    "pod network namespaces cannot be created (requires root, or CAP_SYS_ADMIN and CAP_NET_ADMIN)";
                note(error.to_string(), without);
                return missing;
            }
        };
        if let Some(foreign) = &options.foreign {
            if let Err(error) = ExternalPlugins::new(foreign, &options.state_dir).ready().await {
                note(
                    error.to_string(),
                    "pods cannot be attached to the network until the CNI plugins are installed",
                );
            }
            return missing;
        }
        if let Err(error) = pods(&kernel).await {
            note(error.to_string(), "pods cannot be attached to the network");
        }
        if let Some(tunnel) = options.tunnel.as_ref().filter(|_| options.encryption.is_none()) {
            let link = VxlanLink {
                vni: tunnel.vni,
                port: tunnel.port,
                ..VxlanLink::default()
            };
            if let Err(error) = kernel.ensure_vxlan("tunnel", link, names::tunnel_mac(PROBE), MTU).await {
                note(
                    error.to_string(),
                    "without the VXLAN overlay, pods on other nodes are reachable only through direct routes: load the \
                     kernel module `vxlan`, which Ubuntu 22.04 on a Raspberry Pi has in linux-modules-extra-raspi",
                );
            }
        }
        if options.encryption.is_some()
            && let Err(error) = wireguard::probe(&kernel).await
        {
            note(
                error.to_string(),
                "this member runs no pods once another one does, because it cannot encrypt their traffic: load the \
                 kernel module `wireguard`, provide /dev/net/tun, or set `pod-encryption` to `off`",
            );
        }
        if let Err(error) = limits(&kernel).await {
            note(error.to_string(), "pods with bandwidth limit annotations cannot start");
        }
        missing
    })
}

/// Returns the reason that turning encryption on would break the pod traffic of this host, with the ways out.
pub(crate) async fn encryption_obstacle(options: &Options) -> Option<String> {
    if options.direct_routes {
        return Some(
            "WireGuard would replace its direct routes; run `engenho config set pod-encryption on` to accept that, or \
             `engenho config set pod-encryption off`"
                .to_owned(),
        );
    }
    if let Ok(kernel) = scratch(Kernel::open).await.flatten()
        && let Err(error) = wireguard::probe(&kernel).await
    {
        return Some(wireguard::cannot_encrypt(&error));
    }
    let blocking = inspect_firewalls(options).await.blocking.into_iter().next()?;
    let works_now = inspect_firewalls(&options.without_encryption())
        .await
        .blocking
        .is_empty();
    works_now.then_some(blocking)
}

async fn pods(kernel: &Kernel) -> Result<(), Error> {
    let bridge = kernel.ensure_bridge(PROBE, names::bridge_mac(PROBE), Some(MTU)).await?;
    kernel.try_port(&bridge).await
}

async fn limits(kernel: &Kernel) -> Result<(), Error> {
    let bridge = kernel.ensure_bridge(PROBE, names::bridge_mac(PROBE), Some(MTU)).await?;
    let limit = Limit::new(1_000_000, None);
    kernel.limit_egress(bridge.index, PROBE, limit).await?;
    kernel.limit_ingress(bridge.index, PROBE, "shaper", limit).await
}

//! Garbage collection of leaked IPAM leases and veths, and repair of state that another program removed.

use std::collections::BTreeSet;

use netlink_packet_route::link::InfoKind;

use super::{Pods, ensure_bridge, port};
use crate::blocking::blocking;
use crate::error::Error;
use crate::ipam::{Lease, Leases};
use crate::kernel::{Kernel, Link, Namespace};
use crate::names;
use crate::settings::Settings;

impl Pods {
    /// Detaches every attachment that is not in `attachments`, a list of sandbox IDs with interface names.
    pub(crate) async fn retain(&self, attachments: &[(String, String)]) -> Result<(), Error> {
        let keys: BTreeSet<String> = attachments
            .iter()
            .map(|(id, interface)| names::port(id, interface))
            .collect();
        let leases = self.leases.clone();
        let held = blocking(move || leases.read()).await?.held;
        let mut first = Ok(());
        for (key, lease) in held.iter().filter(|(key, _)| !keys.contains(*key)) {
            // Continue with the others after a failure.
            let removed = self.remove(key, Some(lease)).await;
            first = first.and(removed);
        }
        first
    }

    /// Releases the leases and host ports of vanished pods, and deletes orphaned interfaces.
    pub(crate) async fn collect(&self, settings: &Settings) -> Result<(), Error> {
        let kernel = Kernel::open()?;
        // List interfaces before leases: every listed interface got its lease first.
        let links = kernel.links().await?;
        let leases = self.leases.clone();
        let (gone, held) = blocking(move || Ok((leases.release_gone()?, leases.read()?))).await?;
        if !gone.is_empty() {
            tracing::info!(pods = gone.len(), "released the IPs of pods that no longer exist");
            let ports = self.ports.clone();
            blocking(move || gone.iter().try_for_each(|owner| ports.close(owner))).await?;
        }
        for stray in orphans(&links, &settings.bridge, &held) {
            kernel.delete(stray).await?;
        }
        Ok(())
    }

    /// Ensures that the bridge exists and that all pod veths are attached to it. The gateway of a former pod CIDR is
    /// kept while a pod has an IP from it.
    pub(crate) async fn repair(&self, kernel: &Kernel, settings: &Settings) -> Result<Link, Error> {
        let leases = self.leases.clone();
        let held = blocking(move || leases.read()).await?.held;
        let in_use = |net: ipnet::IpNet| {
            held.values()
                .flat_map(|lease| &lease.addresses)
                .any(|pod| net.contains(pod))
        };
        let bridge = ensure_bridge(kernel, settings, in_use).await?;
        let links = kernel.links().await?;
        // A veth that is still down is being set up.
        let lost = |link: &&Link| link.up && names::is_port(&link.name) && link.controller != Some(bridge.index);
        for link in links.iter().filter(lost) {
            let Some(lease) = held.get(&link.name) else {
                continue;
            };
            let port = port(&link.name, &lease.interface, lease, String::new());
            kernel.connect_port(&port, &bridge).await?;
            for address in &lease.addresses {
                kernel.set_neighbour(bridge.index, *address, port.pod_mac).await?;
            }
            tracing::warn!(
                sandbox = lease.id,
                bridge = bridge.name,
                "reattached a pod's veth to the bridge"
            );
        }
        for port in links.iter().filter(|link| link.up && link.mtu != settings.mtu) {
            if let Some(lease) = held.get(&port.name)
                && let Err(error) = resize(kernel, port, lease, settings.mtu).await
            {
                tracing::warn!(sandbox = lease.id, %error, "failed to change the MTU of a running pod");
            }
        }
        Ok(bridge)
    }

    /// Restores the host ports of all pods after a flush of the nftables ruleset.
    pub(crate) async fn restore_ports(&self) -> Result<(), Error> {
        let (leases, ports) = (self.leases.clone(), self.ports.clone());
        blocking(move || {
            let held = leases.read()?.held;
            let restored = held
                .iter()
                .filter(|(_, lease)| lease.ports)
                .map(|(owner, _)| ports.restore(owner));
            // Continue with the others after a failure.
            restored.collect::<Vec<_>>().into_iter().collect()
        })
        .await
    }

    /// Detaches all pods and removes their leases.
    pub(crate) async fn clear(&self, bridge: &str) -> Result<(), Error> {
        let kernel = Kernel::open()?;
        for stray in orphans(&kernel.links().await?, bridge, &Leases::default()) {
            kernel.delete(stray).await?;
        }
        let leases = self.leases.clone();
        blocking(move || leases.clear(true)).await
    }
}

/// Changes the MTU of both ends of a running pod's veth pair. The host end is last, so that a failure is retried.
async fn resize(kernel: &Kernel, port: &Link, lease: &Lease, mtu: u32) -> Result<(), Error> {
    let inside = Namespace::open(&lease.netns)?.kernel().await?;
    if let Some(link) = inside.link(&lease.interface).await? {
        inside.set_mtu(&link, mtu).await?;
    }
    kernel.set_mtu(port, mtu).await
}

/// Returns the pod interfaces that have no lease. A lease is taken before its interface is created, and released after
/// it is deleted.
fn orphans<'a>(links: &'a [Link], bridge: &str, leases: &Leases) -> Vec<&'a Link> {
    let bridge = links.iter().find(|link| link.name == bridge).map(|link| link.index);
    let is_stray = |link: &&Link| match link.kind {
        Some(InfoKind::Veth) => {
            let ours = names::is_port(&link.name) && (link.controller == bridge || link.controller.is_none());
            ours && !leases.held.contains_key(&link.name)
        }
        Some(InfoKind::Ifb) => names::port_of_shaper(&link.name).is_some_and(|port| !leases.held.contains_key(&port)),
        _ => false,
    };
    links.iter().filter(is_stray).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::ipam::LeaseRequest;

    fn link(name: &str, kind: InfoKind, controller: Option<u32>) -> Link {
        Link {
            name: name.to_owned(),
            index: 7,
            kind: Some(kind),
            controller,
            ..Link::default()
        }
    }

    #[test]
    fn only_our_interfaces_without_a_lease_are_orphans() {
        let (with, without) = (names::port("a", "eth0"), names::port("b", "eth0"));
        let mut leases = Leases::default();
        let holder = LeaseRequest {
            id: "a",
            interface: "eth0",
            netns: Path::new("/proc/1/ns/net"),
            ports: false,
            uid: "",
        };
        leases.take(&with, &["10.1.0.0/24".parse().unwrap()], holder).unwrap();
        let links = [
            link("engenho0", InfoKind::Bridge, None),
            link(&with, InfoKind::Veth, Some(7)),
            link(&without, InfoKind::Veth, Some(7)),
            link(&names::shaper(&with), InfoKind::Ifb, None),
            link(&names::shaper(&without), InfoKind::Ifb, None),
            link(&names::port("c", "eth0"), InfoKind::Veth, Some(9)),
            link("veth12", InfoKind::Veth, Some(7)),
            link("ifb0", InfoKind::Ifb, None),
        ];
        let orphans = orphans(&links, "engenho0", &leases);
        let names: Vec<&String> = orphans.iter().map(|link| &link.name).collect();
        assert_eq!(names, [&without, &names::shaper(&without)]);
    }
}

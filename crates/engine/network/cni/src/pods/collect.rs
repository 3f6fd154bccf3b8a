//! Cleaning up after pods that went without a word, and putting back what somebody else removed.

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
    /// Takes every pod off the network that is not among `attachments`: pairs of sandbox and interface.
    pub async fn retain(&self, attachments: &[(String, String)]) -> Result<(), Error> {
        let keys: BTreeSet<String> = attachments
            .iter()
            .map(|(id, interface)| names::port(id, interface))
            .collect();
        let leases = self.leases.clone();
        let held = blocking(move || leases.read()).await?.held;
        let mut first = Ok(());
        for (key, lease) in held.iter().filter(|(key, _)| !keys.contains(*key)) {
            // One that resists is no reason to keep the others.
            let removed = self.remove(key, Some(lease)).await;
            first = first.and(removed);
        }
        first
    }

    /// Frees what pods hold that are gone, and removes interfaces without a pod.
    pub async fn collect(&self, settings: &Settings) -> Result<(), Error> {
        let kernel = Kernel::open()?;
        // First the interfaces, then the leases: each interface in the list had its lease before.
        let links = kernel.links().await?;
        let leases = self.leases.clone();
        let (gone, held) = blocking(move || Ok((leases.release_gone()?, leases.read()?))).await?;
        if !gone.is_empty() {
            tracing::info!(pods = gone.len(), "addresses of pods that are gone are free again");
            let ports = self.ports.clone();
            blocking(move || gone.iter().try_for_each(|owner| ports.close(owner))).await?;
        }
        for stray in strays(&links, &settings.bridge, &held) {
            kernel.delete(stray).await?;
        }
        Ok(())
    }

    /// Makes the bridge be there, with all pods on it that it should have. Addresses of earlier ranges stay as long as a
    /// pod has one from there.
    pub async fn repair(&self, kernel: &Kernel, settings: &Settings) -> Result<Link, Error> {
        let leases = self.leases.clone();
        let held = blocking(move || leases.read()).await?.held;
        let in_use = |net: ipnet::IpNet| {
            held.values()
                .flat_map(|lease| &lease.addresses)
                .any(|pod| net.contains(pod))
        };
        let bridge = ensure_bridge(kernel, settings, in_use).await?;
        let links = kernel.links().await?;
        // One that is still off is just being made.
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
                "a pod was not on its bridge and is again"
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

    /// Puts back the host ports of all pods, after somebody flushed the ruleset.
    pub async fn restore_ports(&self) -> Result<(), Error> {
        let (leases, ports) = (self.leases.clone(), self.ports.clone());
        blocking(move || {
            let held = leases.read()?.held;
            let restored = held
                .iter()
                .filter(|(_, lease)| lease.ports)
                .map(|(owner, _)| ports.restore(owner));
            // One that fails does not hold up the others.
            restored.collect::<Vec<_>>().into_iter().collect()
        })
        .await
    }

    /// Takes all pods off the network and forgets them.
    pub async fn clear(&self, bridge: &str) -> Result<(), Error> {
        let kernel = Kernel::open()?;
        for stray in strays(&kernel.links().await?, bridge, &Leases::default()) {
            kernel.delete(stray).await?;
        }
        let leases = self.leases.clone();
        blocking(move || leases.clear(true)).await
    }
}

/// Gives both ends of a running pod's link another MTU. The host's end is last, so that a failure is retried.
async fn resize(kernel: &Kernel, port: &Link, lease: &Lease, mtu: u32) -> Result<(), Error> {
    let inside = Namespace::open(&lease.netns)?.kernel().await?;
    if let Some(link) = inside.link(&lease.interface).await? {
        inside.set_mtu(&link, mtu).await?;
    }
    kernel.set_mtu(port, mtu).await
}

/// Interfaces of pods that have no lease. Who makes one has a lease before, and gives it back afterwards.
fn strays<'a>(links: &'a [Link], bridge: &str, leases: &Leases) -> Vec<&'a Link> {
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
    use crate::ipam::Holder;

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
    fn only_interfaces_of_ours_without_a_lease_are_strays() {
        let (with, without) = (names::port("a", "eth0"), names::port("b", "eth0"));
        let mut leases = Leases::default();
        let holder = Holder {
            id: "a",
            interface: "eth0",
            netns: Path::new("/proc/1/ns/net"),
            ports: false,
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
        let strays = strays(&links, "engenho0", &leases);
        let names: Vec<&String> = strays.iter().map(|link| &link.name).collect();
        assert_eq!(names, [&without, &names::shaper(&without)]);
    }
}

//! Adaptation of a node to NAT and firewalls between members: WireGuard's tunnels through the mesh, and the Service `kubernetes`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use engenho_cni::{Encryption, MeshTunnel, Network};
use engenho_host::addresses;
use engenho_host::reach::Reach;
use engenho_host::udp_proxy::{UdpProxy, WIREGUARD_CHANNEL};
use engenho_member::announce::NodeAnnouncement;
use engenho_member::ports::api_address;
use engenho_proxy::Proxy;
use foundation::finding::Finding;
use revoada_core::MemberId;
use revoada_mesh::LinkReport;
use tokio::time::Instant;

use crate::{KubeletDeps, ranges};

/// Minimum interval between updates. It is also the maximum while there is any sign of NAT.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a relay or a tunnel counts as lasting. Either can also bridge a short fault.
const LASTING: Duration = Duration::from_secs(10);
/// Time without any sign of NAT after which there is none. It covers the links' return after a restart.
const ABSENT: Duration = Duration::from_secs(60);
/// Maximum number of members that the warning names.
const NAMES_MAX: usize = 8;

/// Evidence that NAT or a firewall separates this node from another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    None,
    /// A relay or a tunnel is in use.
    Detour,
    /// An address is translated.
    Translation,
}

impl Evidence {
    /// Returns whether the node is separated, if the evidence has lasted long enough to tell.
    fn verdict(self, lasted: Duration) -> Option<bool> {
        match self {
            Self::None => (lasted >= ABSENT).then_some(false),
            Self::Detour => (lasted >= LASTING).then_some(true),
            Self::Translation => Some(true),
        }
    }
}

/// The last known way to a member.
struct Route {
    reach: Reach,
    is_neighbour: bool,
    is_translated: bool,
}

/// Forgets the relayed routes whose link is down. A member that died during a short fault would otherwise count as a
/// lasting detour.
fn forget_lost_detours(routes: &mut BTreeMap<MemberId, Route>, links: &[LinkReport]) {
    routes.retain(|id, route| route.reach != Reach::Relayed || links.iter().any(|link| link.peer == *id));
}

struct Follower<'a> {
    deps: &'a KubeletDeps,
    routes: BTreeMap<MemberId, Route>,
}

/// Follows the mesh's links, and carries WireGuard's tunnels. Never returns.
pub(super) async fn follow(deps: KubeletDeps, network: Network, proxy: Proxy) {
    let channel = (!deps.network.is_external()).then(|| deps.member.mesh().datagrams(WIREGUARD_CHANNEL));
    let device = SocketAddr::from((Ipv4Addr::LOCALHOST, Encryption::default().port));
    let ports = channel.flatten().map(|channel| UdpProxy::new(channel, device));
    let receive = async {
        if let Some(ports) = &ports {
            ports.receive(&|_| false).await;
        }
    };
    let follower = Follower {
        deps: &deps,
        routes: BTreeMap::new(),
    };
    tokio::join!(receive, follower.run(&network, &proxy, ports.as_ref()));
}

impl Follower<'_> {
    async fn run(mut self, network: &Network, proxy: &Proxy, ports: Option<&UdpProxy>) {
        let (deps, mut evidence, mut since) = (self.deps, Evidence::None, Instant::now());
        let local_api = local_api(deps);
        let (mut link_changes, mut states) = (deps.member.mesh().watch_links(), deps.member.watch_peer_states());
        let mut tunnelled = network.tunnelled_nodes().await;
        let mut settings = deps.slot.encryption.subscribe();
        let mut views = deps.member.watch_membership_view();
        let mut blocked_since = None;
        loop {
            link_changes.mark_unchanged();
            states.mark_unchanged();
            settings.mark_unchanged();
            views.mark_unchanged();
            let links = deps.member.mesh().links();
            self.update_routes(&links);
            let in_tunnels = tunnelled.borrow_and_update().clone();
            let blocked = self.neighbours_among(&in_tunnels);
            blocked_since = (!blocked.is_empty()).then(|| blocked_since.unwrap_or_else(Instant::now));
            let is_lasting = blocked_since.is_some_and(|since| since.elapsed() >= LASTING);
            deps.findings
                .set("WireGuard", is_lasting.then(|| blocked_warning(&blocked)));
            let found = self.evidence(in_tunnels.len() > blocked.len());
            if found != evidence {
                (evidence, since) = (found, Instant::now());
            }
            if let Some(is_separated) = evidence.verdict(since.elapsed()) {
                deps.slot.set_separated(is_separated);
            }
            let is_separated = deps.slot.is_separated() == Some(true);
            proxy.set_local_api(local_api.filter(|_| is_separated));
            if let Some(ports) = ports {
                network.set_mesh_tunnels(self.tunnels(ports));
            }
            let warning = is_separated.then(|| self.warning(&links)).flatten();
            deps.findings.set("NAT", warning);
            deps.member.tick(INTERVAL).await;
            if evidence == Evidence::None && blocked.is_empty() && deps.slot.is_separated() == Some(false) {
                tokio::select! {
                    _ = link_changes.changed() => {}
                    _ = states.changed() => {}
                    Ok(()) = tunnelled.changed() => {}
                    Ok(()) = views.changed() => {}
                    _ = settings.changed() => {}
                }
            }
        }
    }

    fn update_routes(&mut self, links: &[LinkReport]) {
        for link in links {
            if let Some(reach) = Reach::of(&self.deps.member, link)
                && self
                    .routes
                    .get(&link.peer)
                    .is_none_or(|route| (route.reach, route.is_translated) != (reach, link.is_translated))
            {
                let route = Route {
                    reach,
                    is_neighbour: reach.is_neighbour(),
                    is_translated: link.is_translated,
                };
                self.routes.insert(link.peer, route);
            }
        }
        if self.deps.slot.is_separated() != Some(true) {
            forget_lost_detours(&mut self.routes, links);
        }
        let view = self.deps.member.membership_view();
        let admitted = view.chain().admitted();
        self.routes
            .retain(|id, _| admitted.get(id).is_some_and(|admitted| !admitted.witness));
    }

    /// Returns whether other members see this one at an address that it does not announce.
    fn is_behind_nat(&self) -> bool {
        self.deps.member.mesh().observed_addresses().iter().any(|observed| {
            let announced = self.deps.announcer.announcement().addresses;
            announced.iter().all(|own| own.ip() != observed.ip().to_canonical())
        })
    }

    /// Returns those of the members that are on this host's networks.
    fn neighbours_among(&self, names: &BTreeSet<String>) -> Vec<String> {
        let view = self.deps.member.membership_view();
        let admitted = view.chain().admitted().iter();
        let neighbours = admitted.filter(|(id, admitted)| {
            names.contains(&admitted.name) && self.routes.get(*id).is_some_and(|route| route.is_neighbour)
        });
        neighbours.map(|(_, admitted)| admitted.name.clone()).collect()
    }

    fn evidence(&self, uses_tunnels: bool) -> Evidence {
        let distant = || {
            self.routes
                .values()
                .filter(|route| !route.is_neighbour)
                .map(|route| route.reach)
        };
        if distant().any(|reach| matches!(reach, Reach::Translated(_)))
            || distant().next().is_some() && self.is_behind_nat()
        {
            Evidence::Translation
        } else if uses_tunnels || distant().any(|reach| reach == Reach::Relayed) {
            Evidence::Detour
        } else {
            Evidence::None
        }
    }

    /// Opens a port for each member, while this one encrypts, and closes the others.
    fn tunnels(&self, ports: &UdpProxy) -> BTreeMap<String, MeshTunnel> {
        let (member, view) = (&self.deps.member, self.deps.member.membership_view());
        let admitted = view.chain().admitted();
        let is_encrypted = self.deps.is_encrypted();
        let is_peer =
            |id: &MemberId| is_encrypted && *id != member.id() && admitted.get(id).is_some_and(|it| !it.witness);
        ports.retain(&is_peer);
        let tunnels = admitted
            .iter()
            .filter(|(id, _)| is_peer(id))
            .filter_map(|(id, admitted)| {
                // A large cluster has no link between most pairs. The tunnel's first packet makes one.
                let route = self.routes.get(id);
                let opened = ports.open(*id);
                let opened =
                    opened.inspect_err(|error| tracing::debug!(%error, "failed to open a tunnel for WireGuard"));
                let tunnel = MeshTunnel {
                    endpoint: opened.ok()?,
                    is_routable: route.is_none_or(|route| route.reach.is_routable()),
                    is_translated: route.is_some_and(|route| route.is_translated),
                };
                Some((admitted.name.clone(), tunnel))
            });
        tunnels.collect()
    }

    /// Returns the warning about members that VXLAN cannot reach. With encryption, the network reports those itself.
    fn warning(&self, links: &[LinkReport]) -> Option<Finding> {
        if self.deps.is_encrypted() || self.deps.network.is_external() {
            return None;
        }
        let (states, is_behind_nat) = (
            self.deps.member.watch_peer_states().borrow().clone(),
            self.is_behind_nat(),
        );
        let names = links.iter().filter_map(|link| {
            let is_hidden = !self.routes.get(&link.peer)?.reach.is_routable() || is_behind_nat && link.is_translated;
            let announcement = &states.get(&link.peer)?.announcement;
            (is_hidden && NodeAnnouncement::of(announcement).agent.is_some()).then_some(announcement.name.as_str())
        });
        let mut names: Vec<&str> = names.take(NAMES_MAX).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| {
            let message = format!(
                "NAT or a firewall separates this node from {}, and only encrypted pod traffic crosses it",
                names.join(", ")
            );
            Finding::warning(
                "PodTrafficBlocked",
                message,
                "run `engenho config set pod-encryption on`",
            )
        })
    }
}

/// Returns the warning about members on this host's networks that WireGuard reaches only through the mesh.
fn blocked_warning(names: &[String]) -> Finding {
    let message = format!(
        "pod traffic to {} goes through the mesh, which is slower and pauses while a member restarts",
        names[..names.len().min(NAMES_MAX)].join(", ")
    );
    let remedy = format!(
        "allow UDP port {} between the members, also for full-size packets",
        Encryption::default().port
    );
    Finding::warning("WireGuardBlocked", message, remedy)
}

/// Returns the address of this member's API listener in the primary IP family of Services. The announced one may belong
/// to a router.
fn local_api(deps: &KubeletDeps) -> Option<SocketAddr> {
    let announced = api_address(&deps.announcer.announcement()).filter(|api| !api.ip().is_loopback())?;
    let is_ipv6 = ranges(&deps.info.service_cidr).first()?.addr().is_ipv6();
    let own = addresses::of_host().ok()?.into_iter().map(|own| own.net.addr());
    let own = own
        .filter(|own| own.is_ipv6() == is_ipv6)
        .min_by_key(|own| *own != announced.ip())?;
    Some(SocketAddr::new(own, announced.port()))
}

#[cfg(test)]
mod tests {
    use revoada_mesh::LinkPath;

    use super::*;

    #[test]
    fn detour_ends_with_its_link_but_a_translation_is_remembered() {
        let [dead, live, home, via] = [1, 2, 3, 4].map(|n| MemberId([n; 32]));
        let route = |reach| Route {
            reach,
            is_neighbour: false,
            is_translated: false,
        };
        let mut routes = BTreeMap::from([
            (dead, route(Reach::Relayed)),
            (live, route(Reach::Relayed)),
            (home, route(Reach::Translated([192, 0, 2, 1].into()))),
        ]);
        forget_lost_detours(
            &mut routes,
            &[LinkReport::new(live, LinkPath::Relayed { via }, Duration::ZERO)],
        );
        assert_eq!(Vec::from_iter(routes.into_keys()), [live, home]);
    }
}

//! Reservation of the members' ports on this node, so that no Service or host port captures them.
//!
//! It needs neither the API server nor a quorum, because captured ports may be the reason that there is none.

mod plan;
mod recent;
mod sockets;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_cni::{Options, Protocol};
use engenho_host::addresses;
use engenho_host::announcer::Announcer;
use engenho_member::announce::NodeAnnouncement;
use engenho_proxy::{self as proxy, Reserved};
use foundation::finding::{Finding, Findings};
use futures_util::future::BoxFuture;
use revoada::Member;
use revoada_mesh::QuicMesh;

use self::plan::{Host, Peer};
use self::recent::RecentPorts;
use self::sockets::Scanner;
pub use self::sockets::{OpenPorts, open_ports};
use crate::KubeletSlot;

/// Interval between checks of the host's sockets, the members' addresses and the nftables ruleset.
const INTERVAL: Duration = Duration::from_secs(2);

/// The reservation's dependencies on the rest of the member.
pub struct PortDeps {
    /// The member.
    pub member: Member,
    /// Its mesh, whose address book has the other members' addresses before they are heard from, and their last
    /// connections.
    pub mesh: Arc<QuicMesh>,
    /// Publishes this host's ports.
    pub announcer: Arc<Announcer>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
    /// Passes the reserved ports to the Service proxy and the pod network.
    pub slot: Arc<KubeletSlot>,
    /// The member's configured TCP listeners, such as those of metrics and etcd.
    pub listeners: Vec<SocketAddr>,
    /// Root directory of the kubelet, which holds the list of the pods' recent host ports.
    pub kubelet_dir: PathBuf,
}

struct Reservation {
    deps: PortDeps,
    scanner: Scanner,
    recent: RecentPorts,
    /// The pods' host ports, as last read from the ruleset.
    host_ports: Vec<(Protocol, u16)>,
    /// The ruleset's generation at which the reserved ports were last found to be in force.
    enforced_at: Option<u32>,
}

/// Keeps the members' ports reserved. Never returns. The rules stay in the kernel when the future is dropped.
pub fn reserve_ports(deps: PortDeps) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut reservation = Reservation {
            recent: RecentPorts::open(deps.kubelet_dir.join("host-ports")),
            host_ports: Vec::new(),
            deps,
            scanner: Scanner::default(),
            enforced_at: None,
        };
        loop {
            let work = move || {
                reservation.reconcile();
                reservation
            };
            let Some(back) = foundation::sync::run_blocking(work).await else {
                return std::future::pending().await;
            };
            reservation = back;
            foundation::tick::next(INTERVAL).await;
        }
    })
}

impl Reservation {
    /// Announces this host's ports, and enforces those of all members. Blocking.
    fn reconcile(&mut self) {
        // The kubelet reports it if another member owns this host's nftables tables.
        if self.deps.slot.claim().is_err() {
            return;
        }
        let deps = &self.deps;
        let extra = deps.announcer.extra();
        let (options, mut network) = (Options::default(), deps.slot.cluster_network());
        // After a restart, the DNS stand-in already serves the address before the kubelet starts.
        let served = || {
            options
                .service_interfaces()
                .into_iter()
                .flat_map(addresses::of_interface)
                .next()
        };
        network.dns = network.dns.or_else(served);
        let host = Host {
            addresses: addresses::of_host().unwrap_or_default(),
            pod_gateways: addresses::of_interface(&options.bridge),
            node_ips: extra.ips.clone(),
            sockets: self.scanner.servers(),
            network,
        };
        let replication = deps.slot.volume_agent().and_then(|agent| agent.port());
        let mut report = host.report(&deps.listeners);
        report.member.tcp.extend(replication);
        if extra.ports.as_ref() != Some(&report) {
            deps.announcer.update(|_, extra| extra.ports = Some(report));
        }
        let mut reserved = plan::plan(&host, &self.members());
        let generation = engenho_nft::Netlink::open().and_then(|mut netlink| netlink.generation());
        let generation = generation.ok();
        if generation != self.enforced_at
            && let Ok(held) = engenho_nft::hostports::list_all()
        {
            self.host_ports = held.iter().map(|port| (port.protocol, port.host_port)).collect();
        }
        let failed = self.recent.update(&self.host_ports).err();
        let failed = failed.map(|error| {
            let message = format!("failed to save the list of the pods' host ports: {error}");
            Finding::warning("HostPortsNotSaved", message, "check the disk of the data directory")
        });
        deps.findings.set("host ports", failed);
        reserved.keep_for_pods(self.recent.ports());
        // Tell the proxy first, or it could restore a rule that is deleted below.
        let is_changed = deps.slot.set_reserved(reserved.clone());
        if is_changed || generation.is_none() || generation != self.enforced_at {
            self.enforced_at = generation.filter(|_| self.enforce(&reserved));
        }
    }

    fn enforce(&self, reserved: &Reserved) -> bool {
        let proxy = self.deps.slot.get().map(|handles| handles.proxy);
        let enforced = proxy::reserve_ports(reserved, proxy.as_ref());
        let is_enforced = enforced.is_ok();
        let failed = |error| {
            let message = format!("failed to keep Services and host ports off the members' ports: {error}");
            vec![Finding::warning("PortsNotReserved", message, "run `engenho doctor`")]
        };
        self.deps
            .findings
            .set("reserved ports", enforced.unwrap_or_else(failed));
        is_enforced
    }

    /// Returns all admitted members, including this one.
    fn members(&self) -> Vec<Peer> {
        let member = &self.deps.member;
        let (view, states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
        let book = self.deps.mesh.address_book();
        let peer = |id: &revoada_core::MemberId| {
            let announcement = match *id == member.id() {
                true => self.deps.announcer.announcement(),
                false => states
                    .get(id)
                    .map(|state| state.announcement.clone())
                    .unwrap_or_default(),
            };
            let reached = book.entries(*id).iter().filter(|entry| entry.last_success.is_some());
            Peer {
                is_self: *id == member.id(),
                is_trusted: view.state().is_trusted(id),
                extra: NodeAnnouncement::of(&announcement),
                announcement,
                known_at: book.candidates(*id),
                reached_at: reached.map(|entry| entry.address.ip().to_canonical()).collect(),
            }
        };
        view.chain().admitted().keys().map(peer).collect()
    }
}

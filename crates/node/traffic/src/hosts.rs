//! The leader's view of the members' health and abilities.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use engenho_caixa::NodeTraffic;
use engenho_member::announce::NodeAnnouncement;
use engenho_routing::{Health, Host};
use futures_util::future::join_all;
use revoada::Member;
use revoada::gossip::PeerState;
use revoada_core::view::Liveness;
use revoada_core::{Class, MemberId};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::follower::set;

/// Time for which a member that announced its shutdown keeps its addresses, if its host still answers.
const RESTART_GRACE: Duration = Duration::from_secs(15);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Returns a TCP address on a member's host. It is the API's, which firewalls let through.
pub(crate) fn probe_address(peer: &PeerState) -> Option<SocketAddr> {
    let api = peer
        .announcement
        .api
        .strip_prefix("https://")
        .and_then(|address| address.parse().ok());
    api.or(peer.announcement.addresses.first().copied())
}

/// Returns the members that have announced a shutdown within the grace period, and have not crashed since.
fn restarting(member: &Member) -> BTreeSet<MemberId> {
    let (mesh, mut ids) = (member.mesh(), member.membership_view().members());
    ids.retain(|id| {
        mesh.shut_down_at(*id).is_some_and(|at| at.elapsed() < RESTART_GRACE) && mesh.crashed_at(*id).is_none()
    });
    ids.into_iter().collect()
}

/// Lists the members. `unreachable` are those whose host did not answer a probe.
pub(crate) fn list(member: &Member, unreachable: &BTreeSet<MemberId>) -> Vec<Host> {
    let (view, peers, restarting) = (
        member.membership_view(),
        member.watch_peer_states().borrow().clone(),
        restarting(member),
    );
    let verdicts = member.health();
    let admitted = view.chain().admitted().iter().filter(|(_, admitted)| !admitted.witness);
    let host = |(id, name): (&MemberId, &String)| {
        let (peer, is_control) = (peers.get(id), view.chain().class(id) == Some(Class::Control));
        let extra = peer
            .map(|peer| NodeAnnouncement::of(&peer.announcement))
            .unwrap_or_default();
        let is_restarting = restarting.contains(id) && !unreachable.contains(id);
        let health = match peer.map(|peer| (peer.liveness, peer.heartbeat.api_ready)) {
            // Its addresses move only if another member can hold them.
            _ if verdicts.is_degraded(id) && !verdicts.is_widespread() => Health::Down,
            Some((Liveness::Alive { .. }, true)) => Health::Up,
            // It is starting or stopping, or has no replica to reach.
            None | Some((Liveness::Alive { .. } | Liveness::Unknown, _)) => Health::Restarting,
            Some(_) if is_restarting => Health::Restarting,
            Some(_) => Health::Down,
        };
        let report = extra.traffic.unwrap_or_default();
        Host {
            name: name.clone(),
            health,
            is_replica: view.config().contains(id),
            is_drained: false,
            is_control,
            addresses: extra.ips,
            networks: report
                .networks
                .iter()
                .filter_map(|network| network.parse().ok())
                .collect(),
            serves_gateways: report.gateway && is_control,
            serves_services: extra.agent.is_some(),
            serves_api_at: report.serves_api_at.filter(|_| is_control),
            pool: report.pool,
            api_vip: report.api_vip,
            socket_errors: report.socket_errors,
        }
    };
    let mut hosts: Vec<Host> = admitted.map(|(id, admitted)| host((id, &admitted.name))).collect();
    hosts.sort_by(|one, other| one.name.cmp(&other.name));
    hosts
}

/// Lists the members that run pods, in the order of their ids.
pub(crate) fn nodes(member: &Member) -> Vec<NodeTraffic> {
    let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let admitted = view.chain().admitted().iter().filter(|(_, admitted)| !admitted.witness);
    Vec::from_iter(admitted.filter_map(|(id, admitted)| {
        let extra = NodeAnnouncement::of(&peers.get(id)?.announcement);
        let is_encrypted = extra.pod_key_at(view.state().level()).is_some();
        let report = extra.traffic?.contracts?;
        Some(NodeTraffic {
            name: admitted.name.clone(),
            enforces_policies: report.policies,
            is_encrypted,
            proxy_error: report.error,
        })
    }))
}

/// Keeps both lists up to date. Never returns.
pub(crate) async fn follow(
    member: Member,
    known: watch::Sender<Vec<Host>>,
    known_nodes: watch::Sender<Vec<NodeTraffic>>,
) {
    let (mut views, mut peers) = (member.watch_membership_view(), member.watch_peer_states());
    let (mut unreachable, mut health) = (BTreeSet::new(), member.watch_health());
    loop {
        let (hosts, restarting) = (list(&member, &unreachable), restarting(&member));
        set(&known, hosts);
        set(&known_nodes, nodes(&member));
        // A machine that shuts down announces that too. Only a probe tells it from one whose member restarts.
        let states = peers.borrow_and_update().clone();
        let silent = restarting
            .iter()
            .filter_map(|id| Some((*id, states.get(id).filter(|peer| !peer.liveness.is_alive())?)));
        let probes = silent.map(async |(id, peer)| (!is_reachable(probe_address(peer)).await).then_some(id));
        unreachable = join_all(probes).await.into_iter().flatten().collect();
        tokio::select! {
            Ok(()) = views.changed() => {}
            Ok(()) = peers.changed() => {}
            Ok(()) = health.changed() => {}
            () = tokio::time::sleep(PROBE_INTERVAL), if !restarting.is_empty() => {}
            else => return,
        }
    }
}

/// Returns whether a host accepts or refuses a connection.
async fn is_reachable(address: Option<SocketAddr>) -> bool {
    let Some(address) = address else { return false };
    let answer = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    answer.is_ok_and(|answer| {
        answer
            .err()
            .is_none_or(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

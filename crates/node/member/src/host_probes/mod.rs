//! TCP probes of the hosts that run pods, which tell a dead machine from one whose member is down.
//!
//! Every replica probes, so that a new leader knows how its predecessor's host used to answer.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{join, join_all};
use revoada::{Member, PeerState};
use revoada_core::{Class, MemberId};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::plan::{Answer, Host, Process};
use crate::announce::NodeAnnouncement;

const TICK: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);
/// Time by which a relayed heartbeat may arrive after its member has announced a shutdown.
const LATE_HEARTBEAT: Duration = Duration::from_secs(3);

/// The API's address, which firewalls let through, and the mesh's UDP port on that host, where no TCP socket listens.
type Addresses = [SocketAddr; 2];

/// Publishes the members whose machines are dead, until `stop`.
pub(crate) async fn run(member: Member, dead: watch::Sender<BTreeSet<MemberId>>, stop: CancellationToken) {
    let mut hosts = BTreeMap::new();
    let work = async {
        loop {
            member.tick(TICK).await;
            probe_all(&member, &mut hosts).await;
            let found = hosts.iter().filter(|(_, (_, host))| host.is_dead());
            let found: BTreeSet<MemberId> = found.map(|(id, _)| *id).collect();
            dead.send_if_modified(|known| std::mem::replace(known, found) != *known);
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Sends the probes that are due.
async fn probe_all(member: &Member, hosts: &mut BTreeMap<MemberId, (Option<Addresses>, Host)>) {
    if member.class() != Some(Class::Control) || !member.membership_view().config().contains(&member.id()) {
        return hosts.clear();
    }
    let (peers, now_ms) = (member.watch_peer_states().borrow().clone(), member.now_ms());
    hosts.retain(|id, _| peers.contains_key(id));
    for id in peers.keys().filter(|id| **id != member.id()) {
        hosts.entry(*id).or_default();
    }
    let mut probes = Vec::new();
    for (id, (known, host)) in hosts {
        let Some(peer) = peers.get(id) else { continue };
        let process = process(member, *id, peer);
        if !host.is_due(process, now_ms) {
            continue;
        }
        let current = addresses(peer);
        if current != *known {
            (*known, *host) = (current, Host::default());
            host.is_due(process, now_ms);
        }
        let members = peers.len();
        probes.push(async move {
            let answer = match current {
                Some(addresses) => probe(addresses, process).await,
                None => Answer::Unknown,
            };
            host.record(answer, members, now_ms);
        });
    }
    join_all(probes).await;
}

fn process(member: &Member, id: MemberId, peer: &PeerState) -> Process {
    let (mesh, silence_ms) = (member.mesh(), member.now_ms().saturating_sub(peer.heartbeat_ms));
    let is_latest = |age: Duration| age <= Duration::from_millis(silence_ms) + LATE_HEARTBEAT;
    if mesh.shut_down_at(id).is_some_and(|at| is_latest(at.elapsed())) {
        Process::Ended
    } else if peer.liveness.is_alive() {
        Process::Running
    } else if mesh.crashed_at(id).is_some() {
        Process::Ended
    } else {
        Process::Silent
    }
}

/// Returns the addresses to probe, or `None` for a member that runs no pods.
fn addresses(peer: &PeerState) -> Option<Addresses> {
    let announcement = &peer.announcement;
    NodeAnnouncement::of(announcement).agent?;
    let api: SocketAddr = announcement.api.strip_prefix("https://")?.parse().ok()?;
    Some([api, SocketAddr::new(api.ip(), announcement.addresses.first()?.port())])
}

async fn probe([api, closed]: Addresses, process: Process) -> Answer {
    if process != Process::Running {
        // A frozen process leaves the API's backlog full, and a firewall may hide the closed port.
        let (api, closed) = join(connect(api), connect(closed)).await;
        return if api == Answer::Accepted { api } else { api.max(closed) };
    }
    // The API server counts each probe as a failed TLS handshake, so it is asked last.
    match connect(closed).await {
        Answer::Refused => Answer::Refused,
        _ => connect(api).await,
    }
}

async fn connect(address: SocketAddr) -> Answer {
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Answer::Accepted,
        Ok(Err(error)) => match error.kind() {
            ErrorKind::ConnectionRefused => Answer::Refused,
            ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::TimedOut => Answer::Silence,
            _ => Answer::Unknown,
        },
        Err(_) => Answer::Silence,
    }
}

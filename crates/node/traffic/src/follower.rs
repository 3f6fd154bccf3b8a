//! Follows the leader's feed, and passes it on to the data plane and the speaker of virtual IPs.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_gateway::Supervisor;
use engenho_gateway_config::Delta;
use engenho_gateway_config::outside::Faults;
use engenho_host::announcer::Announcer;
use engenho_member::announce::TrafficReport;
use engenho_routing::{MemberReport, Poll, Reply};
use engenho_vip::{DesiredState, HEARTBEAT_INTERVAL_MS, SpeakerClient};
use foundation::finding::{Finding, Findings};
use foundation::{Backoff, tick};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::Member;
use revoada::calls::CallError;
use revoada_core::view::is_majority;
use revoada_core::{Class, MemberId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::awaited::Awaited;
use crate::delta_queue::DeltaQueue;
use crate::leader::{Leader, PollLeader, START_WAIT, SendReport, WAIT_MAX};
use crate::redirect::{self, Redirects};
use crate::reserved::Refused;
use crate::stored::Fallback;
use crate::{TrafficConfig, hosts};

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// Time for a reply to arrive, beyond the time that the leader waits.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(10);
/// Interval at which a dead data plane is replaced, and sockets are tried again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the host's links are read again.
const LINKS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which an unchanged report is repeated, in case the leader has restarted unnoticed.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Socket errors that are announced. The announcement's size is limited.
const ERRORS_MAX: usize = 16;

/// The follower's dependencies on the rest of the member.
pub struct FollowerDeps {
    /// The member.
    pub member: Member,
    /// The member's own feed, for the time when it leads.
    pub leader: Arc<Leader>,
    /// The settings.
    pub config: TrafficConfig,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Publishes the member's abilities.
    pub announcer: Arc<Announcer>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
    /// Tells the member the API's virtual IP. Returns whether it can already serve the API there.
    pub set_api_vip: Box<dyn Fn(Option<IpAddr>) -> bool + Send + Sync>,
}

struct Follower {
    deps: FollowerDeps,
    gateway: Arc<Mutex<Supervisor>>,
    deltas: DeltaQueue,
    fallback: Fallback,
    refused: Mutex<Refused>,
    /// The faults that the data plane has found.
    faults: Arc<Mutex<Faults>>,
    /// Set if this member proxies the contracts of its pods.
    redirects: Option<Arc<Mutex<Redirects>>>,
    /// True while the configuration needs a data plane.
    has_gateway: watch::Sender<bool>,
    /// The addresses to hold; `None` while no leader confirms them.
    addresses: watch::Sender<Option<Vec<IpAddr>>>,
    api_vip: watch::Sender<Option<IpAddr>>,
}

/// Runs a member's side. Never returns. Dropping the future leaves the helper processes running.
pub fn follow(deps: FollowerDeps) -> BoxFuture<'static, ()> {
    let gateway = Supervisor::new(crate::dir(&deps.data_dir), deps.config.access_log);
    let follower = Follower {
        gateway: Arc::new(Mutex::new(gateway.in_cluster(&deps.member.cluster().0))),
        redirects: deps
            .config
            .contracts
            .as_ref()
            .filter(|report| report.error.is_none())
            .map(|_| Arc::default()),
        deltas: DeltaQueue::default(),
        fallback: Fallback::default(),
        refused: Mutex::default(),
        faults: Arc::default(),
        has_gateway: watch::Sender::new(false),
        addresses: watch::Sender::new(None),
        api_vip: watch::Sender::new(deps.config.api_vip),
        deps,
    };
    Box::pin(async move {
        tokio::join!(
            follower.follow_leader(),
            follower
                .fallback
                .run(&follower.deps, &follower.gateway, &follower.deltas),
            follower.deltas.run(|delta| follower.apply(delta)),
            follower.repair_gateway(),
            follower.keep_addresses(),
            follower.report_to_leader(),
            follower.report_abilities()
        );
    })
}

pub(crate) fn set<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| {
        let differs = *current != value;
        *current = value;
        differs
    });
}

/// Releases the addresses that are not in `next` at once, because another member may already hold them. Adds new ones
/// after `prepare`, so that a healthy gateway can serve them from the start.
async fn replace_addresses(
    addresses: &watch::Sender<Option<Vec<IpAddr>>>,
    next: Vec<IpAddr>,
    prepare: impl Future<Output = ()>,
) {
    let mut kept = addresses.borrow().clone();
    if let Some(kept) = &mut kept {
        kept.retain(|address| next.contains(address));
    }
    set(addresses, kept);
    prepare.await;
    set(addresses, Some(next));
}

/// Returns the leader, if it and a majority of the voters are alive as this member sees them.
pub(crate) fn leader_in_touch(member: &Member) -> Option<MemberId> {
    let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let live = || {
        peers
            .iter()
            .filter(|(id, peer)| peer.liveness.is_alive() && view.config().contains(id))
    };
    let leader = match member.watch_leadership().borrow().is_some() {
        true => member.id(),
        false => {
            live()
                .max_by_key(|(_, peer)| (peer.heartbeat.term, peer.heartbeat.leader))?
                .1
                .heartbeat
                .leader?
        }
    };
    let is_leader_alive =
        peers.get(&leader).is_some_and(|peer| peer.liveness.is_alive()) && view.state().is_trusted(&leader);
    (is_leader_alive && is_majority(&view.config().voters, &live().map(|(id, _)| *id).collect())).then_some(leader)
}

pub(crate) fn is_control(member: &Member) -> bool {
    member.membership_view().chain().class(&member.id()) == Some(Class::Control)
}

/// Waits until [`is_control`] differs from `known`.
async fn class_change(member: &Member, known: bool) {
    let mut views = member.watch_membership_view();
    while is_control(member) == known {
        if views.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

impl Follower {
    /// Ends a data plane that has private keys or routes, because only control members may hold those. This needs no
    /// leader.
    async fn drop_gateways(&self) {
        // No poll confirms the addresses meanwhile.
        set(&self.addresses, None);
        // A queued change would hand the keys to the next process.
        self.deltas.drained().await;
        loop {
            let gateway = Arc::clone(&self.gateway);
            let dropping = move || {
                gateway
                    .lock()
                    .drop_gateways(|socket| socket.address.port() == redirect::PORT)
            };
            let dropped = tokio::task::spawn_blocking(dropping).await;
            match dropped.unwrap_or_else(|error| Err(error.into())) {
                Ok(true) => return tracing::info!("stopped the gateway, because this is not a control member"),
                Ok(false) => return,
                Err(error) => {
                    let message = format!("failed to stop the gateway, which still holds private keys: {error}");
                    self.deps.findings.set("gateway", [gateway_failure(message)]);
                    sleep(REPAIR_INTERVAL).await;
                }
            }
        }
    }

    /// Waits until [`leader_in_touch`] differs from `known`.
    async fn leader_change(&self, known: Option<MemberId>) {
        let member = &self.deps.member;
        let (mut peers, mut leadership, mut views) = (
            member.watch_peer_states(),
            member.watch_leadership(),
            member.watch_membership_view(),
        );
        while leader_in_touch(member) == known {
            tokio::select! {
                Ok(()) = peers.changed() => {}
                Ok(()) = leadership.changed() => {}
                Ok(()) = views.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn follow_leader(&self) {
        let (mut poll, mut backoff) = (Poll::default(), POLL_BACKOFF);
        let mut was_control = None;
        loop {
            let is_control = is_control(&self.deps.member);
            if was_control.replace(is_control) != Some(is_control) {
                if !is_control {
                    self.drop_gateways().await;
                }
                // A poll without a version gets the whole configuration.
                poll = Poll {
                    wants_config: is_control && !self.deps.config.without_gateway,
                    wants_contracts: true,
                    ..Poll::default()
                };
            }
            let leader = leader_in_touch(&self.deps.member);
            let polled = tokio::select! {
                biased;
                () = class_change(&self.deps.member, is_control) => continue,
                polled = self.poll(leader, &poll) => Some(polled),
                () = self.leader_change(leader) => None,
            };
            let reply = match polled {
                Some(Ok(reply)) => reply,
                failed => {
                    // Confirm the addresses again before anything else, because they may have moved meanwhile.
                    poll.wait = false;
                    set(&self.addresses, None);
                    if let Some(Err(error)) = failed {
                        tracing::debug!(error, "failed to poll the leader for routes and virtual IPs; retrying");
                        let _ = tokio::time::timeout(backoff.next_delay(), self.leader_change(leader)).await;
                    }
                    continue;
                }
            };
            let prepare = async {
                if reply.delta != Delta::default() {
                    self.deltas.push(self.fallback.accept_from_leader(reply.delta)).await;
                }
                set(&self.api_vip, reply.api_vip);
            };
            replace_addresses(&self.addresses, reply.addresses, prepare).await;
            (poll.feed, poll.version, poll.wait) = (reply.feed, reply.version, true);
            backoff.reset();
        }
    }

    async fn poll(&self, leader: Option<MemberId>, poll: &Poll) -> Result<Reply, String> {
        let member = &self.deps.member;
        match leader {
            None => std::future::pending().await,
            Some(leader) if leader == member.id() => self.deps.leader.poll(member, leader, poll.clone()).await,
            Some(leader) => {
                let deadline = WAIT_MAX + START_WAIT + TRANSFER_DEADLINE;
                let called = member.request(leader, &PollLeader(poll.clone()), deadline).await;
                called.map_err(|error| error.to_string())
            }
        }
    }

    /// Gives a change to the data plane. After a failure the supervisor still has it, and [`Self::repair_gateway`] retries.
    async fn apply(&self, mut delta: Delta) {
        let announcer = &self.deps.announcer;
        let own = engenho_member::ports::member_ports(&announcer.announcement(), &announcer.extra());
        self.refused.lock().filter(&mut delta, &own);
        let (gateway, redirects) = (Arc::clone(&self.gateway), self.redirects.clone());
        let faults = Arc::clone(&self.faults);
        let applying = tokio::task::spawn_blocking(move || {
            let mut gateway = gateway.lock();
            redirects
                .iter()
                .for_each(|redirects| redirects.lock().follow(&mut delta));
            let applied = gateway.apply(delta);
            faults.lock().clone_from(gateway.faults());
            let problem = match &applied {
                Ok(failed) => failed
                    .iter()
                    .find(|(socket, _)| socket.address.port() == redirect::PORT)
                    .map(|(socket, error)| format!("{socket}: {error}")),
                Err(error) => Some(error.to_string()),
            };
            let redirected = redirects.map(|redirects| {
                redirects
                    .lock()
                    .sync(problem.is_none())
                    .err()
                    .map(|error| error.to_string())
                    .or(problem)
            });
            (applied, gateway.is_needed(), redirected)
        });
        let (applied, is_needed, redirected) = match applying.await {
            Ok(done) => done,
            Err(error) if error.is_cancelled() => return,
            Err(error) => {
                tracing::error!(%error, "failed to update the gateway's data plane");
                (Err(error.into()), *self.has_gateway.borrow(), None)
            }
        };
        if let Some(error) = redirected {
            self.report(|report| report.contracts.get_or_insert_default().error = error);
        }
        set(&self.has_gateway, is_needed);
        let findings = match applied {
            Err(error) => vec![gateway_failure(format!(
                "failed to start or update the gateway's data plane: {error}"
            ))],
            Ok(mut failed) => {
                failed.extend(self.refused.lock().errors());
                let errors: Vec<_> = failed
                    .iter()
                    .take(ERRORS_MAX)
                    .map(|(socket, error)| (socket.to_string(), error.to_string()))
                    .collect();
                self.report(|report| report.socket_errors.clone_from(&errors));
                errors
                    .iter()
                    .map(|(socket, error)| {
                        let message = format!("the gateway failed to listen on {socket}: {error}");
                        Finding::warning("GatewayPortFailed", message, "free that port, or change the listener")
                    })
                    .collect()
            }
        };
        self.deps.findings.set("gateway", findings);
    }

    async fn repair_gateway(&self) {
        let mut has_gateway = self.has_gateway.subscribe();
        while has_gateway.wait_for(|has| *has).await.is_ok() {
            tick::next(REPAIR_INTERVAL).await;
            self.apply(Delta::default()).await;
        }
    }

    async fn keep_addresses(&self) {
        let (speaker, mut addresses) = (
            SpeakerClient::new(crate::dir(&self.deps.data_dir)),
            self.addresses.subscribe(),
        );
        let mut awaited = Awaited::default();
        let mut reported = None;
        loop {
            let desired = self.desired_state(addresses.borrow_and_update().clone());
            let applied = speaker.apply(&desired);
            let findings = match &applied {
                Ok(_) => awaited.findings(&desired),
                Err(error) => vec![Finding::warning(
                    "VirtualIpFailed",
                    format!("failed to hold the virtual IPs: {error}"),
                    "run `engenho doctor`",
                )],
            };
            self.deps.findings.set("virtual IPs", findings);
            let taken = self.api_vip.borrow().filter(|address| awaited.is_taken(address));
            if std::mem::replace(&mut reported, taken) != taken {
                self.report(|report| report.took_api_at = taken);
            }
            tokio::select! {
                _ = addresses.changed() => {}
                () = sleep(Duration::from_millis(HEARTBEAT_INTERVAL_MS)), if applied.unwrap_or(true) => {}
            }
        }
    }

    fn desired_state(&self, addresses: Option<Vec<IpAddr>>) -> DesiredState {
        let member = &self.deps.member;
        let (view, peers) = (member.membership_view(), member.watch_peer_states().borrow().clone());
        let voters = &view.config().voters;
        let others = voters.iter().filter(|voter| **voter != member.id());
        DesiredState {
            addresses,
            need_member: self.api_vip.borrow().iter().copied().collect(),
            voters: others
                .filter_map(|voter| hosts::probe_address(peers.get(voter)?))
                .collect(),
            needed: voters.len() / 2 + usize::from(!voters.contains(&member.id())),
            restored_epoch: view
                .last_recovery()
                .and_then(|block| block.hash().0.first_chunk().copied()),
        }
    }

    /// Tells each leader the host's addresses and the faults of outside servers.
    async fn report_to_leader(&self) {
        let mut last = None;
        let mut sent_at = Instant::now();
        loop {
            let leader = leader_in_touch(&self.deps.member);
            let mut faults = self.faults.lock().clone();
            faults.extend(self.refused.lock().backends.clone());
            let addresses = engenho_gateway::host_addresses()
                .inspect_err(|error| tracing::warn!(%error, "failed to list the host's addresses"));
            let mut next = leader.zip(addresses.ok().map(|addresses| MemberReport::new(addresses, faults)));
            if let Some((leader, report)) = &next
                && (next != last || sent_at.elapsed() >= REPORT_INTERVAL)
            {
                sent_at = Instant::now();
                if let Err(error) = self.send_report(*leader, report).await {
                    tracing::debug!(%error, "failed to report the host's addresses to the leader; retrying");
                    next = None;
                }
            }
            last = next;
            let _ = tokio::time::timeout_at(tick::next_at(LINKS_INTERVAL), self.leader_change(leader)).await;
        }
    }

    async fn send_report(&self, leader: MemberId, report: &MemberReport) -> Result<(), CallError> {
        let member = &self.deps.member;
        if leader == member.id() {
            self.deps.leader.accept_report(member, leader, report.clone());
            return Ok(());
        }
        member
            .request(leader, &SendReport(report.clone()), LINKS_INTERVAL)
            .await
    }

    /// Announces the host's links, and whether it can serve the API's address.
    async fn report_abilities(&self) {
        let mut api_vip = self.api_vip.subscribe();
        loop {
            let (wanted, networks) = (*api_vip.borrow_and_update(), crate::networks());
            let is_ready = (self.deps.set_api_vip)(wanted);
            self.report(|report| {
                // A certificate that is being renewed does not move the address.
                report.serves_api_at = wanted.filter(|_| is_ready || report.serves_api_at == wanted);
                report.networks = networks;
            });
            let pause = if wanted.is_some() && !is_ready {
                REPAIR_INTERVAL / 4
            } else {
                LINKS_INTERVAL
            };
            let _ = tokio::time::timeout_at(tick::next_at(pause), api_vip.changed()).await;
        }
    }

    fn report(&self, change: impl FnOnce(&mut TrafficReport)) {
        let before = self.deps.announcer.extra().traffic.unwrap_or_default();
        let mut report = before.clone();
        change(&mut report);
        if report != before {
            self.deps.announcer.update(|_, extra| extra.traffic = Some(report));
        }
    }
}

fn gateway_failure(message: String) -> Finding {
    Finding::warning("GatewayFailed", message, "see the member's log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_new_addresses_wait_for_the_gateway() {
        let [lost, kept, new] = [1, 2, 3].map(|host| IpAddr::from([192, 0, 2, host]));
        for (before, meanwhile) in [(Some(vec![lost, kept]), Some(vec![kept])), (None, None)] {
            let (addresses, mut seen) = (watch::Sender::new(before), None);
            let prepare = async { seen = Some(addresses.borrow().clone()) };
            replace_addresses(&addresses, vec![kept, new], prepare).await;
            assert_eq!(seen, Some(meanwhile));
            assert_eq!(*addresses.borrow(), Some(vec![kept, new]));
        }
    }
}

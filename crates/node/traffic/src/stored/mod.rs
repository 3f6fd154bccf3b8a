//! The gateway of a control member that boots without a quorum.
//!
//! Until a leader sends its configuration, the data plane gets the routes that this member's replica, or another one,
//! translates from its store. Nothing is written to a disk.

mod plan;
mod source;

use std::sync::Arc;
use std::time::Duration;

use engenho_gateway::Supervisor;
use engenho_gateway_config::{Delta, Entries};
use engenho_member::keys::replicas;
use foundation::finding::Finding;
use parking_lot::Mutex;
use revoada::Member;
use tokio::time::{Instant, sleep};

use self::plan::Handover;
pub(crate) use self::source::GetStoredRoutes;
pub use self::source::StoredSource;
use self::source::Translation;
use crate::FollowerDeps;
use crate::delta_queue::DeltaQueue;
use crate::follower::{is_control, leader_in_touch};

const INTERVAL: Duration = Duration::from_secs(1);
/// Time without a leader after which a replica's routes are served.
const BEGIN_AFTER: Duration = Duration::from_secs(3);
/// Time with a leader after which its endpoints alone count. A kubelet retries a status within 25 s.
const END_AFTER: Duration = Duration::from_secs(30);
const CALL_DEADLINE: Duration = Duration::from_secs(10);
const SOURCE: &str = "routes without a quorum";

/// The follower's side.
#[derive(Default)]
pub(crate) struct Fallback(Mutex<Handover>);

impl Fallback {
    /// Returns the change for the data plane that follows from the leader's. Queue it without yielding.
    pub(crate) fn accept_from_leader(&self, delta: Delta) -> Delta {
        self.0.lock().accept_from_leader(delta)
    }

    /// Serves a replica's routes, and returns once a leader has taken over.
    pub(crate) async fn run(&self, deps: &FollowerDeps, gateway: &Arc<Mutex<Supervisor>>, deltas: &DeltaQueue) {
        if deps.config.without_gateway {
            return;
        }
        let member = &deps.member;
        let (mut last, mut warnings) = (Translation::default(), Vec::new());
        let (mut had_leader, mut since) = (false, Instant::now());
        loop {
            sleep(INTERVAL).await;
            let sees_leader = leader_in_touch(member).is_some();
            if std::mem::replace(&mut had_leader, sees_leader) != sees_leader {
                since = Instant::now();
            }
            let (has_leader, is_active) = {
                let handover = self.0.lock();
                (handover.has_leader(), handover.is_active())
            };
            if has_leader && (!is_active || sees_leader && since.elapsed() >= END_AFTER) {
                break;
            }
            // A data plane that outlived the member has a configuration that may be newer.
            let is_due = !sees_leader && since.elapsed() >= BEGIN_AFTER;
            if is_control(member) && (is_active || is_due && !is_running(gateway).await) {
                match fetch(deps, &last).await.filter(|_| is_control(member)) {
                    Some(mut next) => {
                        if let Some(routes) = next.routes.take() {
                            let entries;
                            (entries, warnings) = plan::localize(&routes, &deps.announcer.extra().ips);
                            let delta = self.0.lock().set_stored(entries);
                            deltas.push(delta).await;
                        }
                        last = next;
                    }
                    None if last.id == 0 => {
                        warnings = vec!["the gateway serves no routes, because no replica offers them".to_owned()];
                    }
                    None => {}
                }
            }
            if !is_control(member) {
                // The follower stops the data plane.
                self.0.lock().set_stored(Entries::new());
                (last, warnings) = Default::default();
            }
            if self.0.lock().has_leader() {
                warnings.clear();
            }
            let finding = |message: &String| Finding::notice("RoutesLimited", message, "");
            deps.findings.set(SOURCE, warnings.iter().map(finding));
        }
        deps.findings.clear(SOURCE);
        let delta = self.0.lock().set_stored(Entries::new());
        if is_control(member) && delta != Delta::default() {
            deltas.push(delta).await;
        }
    }
}

async fn is_running(gateway: &Arc<Mutex<Supervisor>>) -> bool {
    let gateway = Arc::clone(gateway);
    let running = tokio::task::spawn_blocking(move || gateway.lock().is_running());
    running.await.unwrap_or(true)
}

/// Returns the translation of this member's replica, or else of the first other one that is not older than `last`.
async fn fetch(deps: &FollowerDeps, last: &Translation) -> Option<Translation> {
    let member: &Member = &deps.member;
    let is_current = |next: &Translation| next.revision >= last.revision;
    if let Some(own) = deps.leader.stored().translate(member, last.id).await.filter(is_current) {
        return Some(own);
    }
    let peers = member.watch_peer_states().borrow().clone();
    for peer in replicas(member) {
        if !peers.get(&peer).is_some_and(|state| state.liveness.is_alive()) {
            continue;
        }
        let answer = member.request(peer, &GetStoredRoutes(last.id), CALL_DEADLINE).await;
        let answer = answer.inspect_err(|error| tracing::debug!(%error, "failed to get the routes of a replica"));
        if let Some(next) = answer.ok().filter(is_current) {
            return Some(next);
        }
    }
    None
}

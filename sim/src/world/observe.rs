//! Observers that record a member's state on every change and at the end of the run.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use engenho_apiserver::{Router, Target};
use engenho_member::api::{ApiRouter, Stores};
use engenho_member::certificates::Certificates;
use revoada::{Member, MembershipView};
use revoada_core::view::RaftView;
use sim_check::record::{Certificate, FinalState, Leadership, ObservedView, RaftObservation};
use tokio_util::sync::CancellationToken;

use super::host::{Host, HostStatus};
use super::recorder::Recorder;

/// Records the member's membership view, Raft state and leadership on every change.
pub(crate) async fn follow(
    host: Arc<Host>,
    recorder: Recorder,
    member: Member,
    gate: Arc<ApiRouter>,
    stop: CancellationToken,
) {
    let mut known = member.watch_membership_view();
    let mut leadership = member.watch_leadership();
    let mut last_raft = None;
    let mut last_role = None;
    let mut shown = None;
    let mut led = None;
    let mut last_findings = Vec::new();
    loop {
        let membership = known.borrow_and_update().clone();
        let changed = shown != Some(membership.version());
        shown = Some(membership.version());
        let raft = member.raft_state();
        let incarnation = host.incarnations.load(Ordering::Relaxed);
        if changed {
            let at = recorder.stamp();
            recorder.add(|record| {
                record.views.push(ObservedView {
                    at,
                    machine: host.number,
                    replica: raft.is_some(),
                    state: membership.shared_state(),
                    raft: membership.config().clone(),
                });
            });
        }
        let role = membership.role(&member.id());
        if role != last_role {
            let at = recorder.stamp();
            recorder.trace(at, format_args!("m{} is {role:?}", host.number));
            last_role = role;
        }
        if let Some(raft) = raft {
            let note = (incarnation, raft.epoch, raft.term, raft.leads);
            if last_raft != Some(note) {
                let at = recorder.stamp();
                recorder.trace(
                    at,
                    format_args!(
                        "m{} term {}{}",
                        host.number,
                        raft.term,
                        if raft.leads { ", leads" } else { "" }
                    ),
                );
                recorder.add(|record| {
                    record.raft.push(RaftObservation {
                        at,
                        machine: host.number,
                        incarnation,
                        epoch: raft.epoch,
                        term: raft.term,
                        leads: raft.leads,
                    });
                });
                last_raft = Some(note);
            }
        }
        let leads = *leadership.borrow_and_update();
        if leads != led {
            if let (Some(term), Some(raft)) = (leads, raft) {
                let at = recorder.stamp();
                recorder.add(|record| {
                    record.leading.push(Leadership {
                        at,
                        machine: host.number,
                        member: member.id(),
                        epoch: raft.epoch,
                        term,
                        applied: raft.applied,
                    });
                });
            }
            led = leads;
        }
        if !host.nat.routes.lock().is_empty() {
            *host.nat.status.lock() = (member.sole_relays(), member.status().quorum);
        }
        member.report_paths(host.health.paths.lock().clone());
        let verdicts = member.health();
        let findings = Vec::from_iter(
            verdicts
                .of(&member.id())
                .iter()
                .map(|it| (it.cause(), it.finding.is_recovering)),
        );
        if findings != last_findings {
            let (at, machine) = (recorder.stamp(), host.number);
            recorder.trace(
                at,
                format_args!("m{machine} has the findings (cause, has ended) {findings:?}"),
            );
            last_findings = findings;
        }
        {
            let mut status = host.status.lock();
            let (target, mut held) = (gate.target(), membership.members());
            held.retain(|id| membership.state().hold(id).is_some());
            let chain = membership.chain();
            *status = HostStatus {
                member: Some(member.id()),
                role,
                leads,
                applied: raft.map(|raft| raft.applied),
                epoch: membership.version().epoch,
                in_transition: membership.state().in_flight().map(|transition| transition.spec.member),
                roles: membership
                    .members()
                    .into_iter()
                    .filter_map(|id| Some((id, membership.role(&id)?)))
                    .collect(),
                held,
                verdicts,
                serves_locally: matches!(target, Target::Local(_)),
                halted: None,
                api: !matches!(target, Target::Unavailable { .. }),
                converged: is_converged(&membership),
                chain: (chain.height(), membership.state().seals().len() as u64),
                rebuilding: member.is_rebuilding(),
                ended: false,
            };
        }
        tokio::select! {
            _ = known.changed() => {}
            _ = leadership.changed() => {}
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Records each certificate that the member's API endpoint serves.
pub(crate) async fn certificates(
    machine: u16,
    recorder: Recorder,
    certificates: Arc<Certificates>,
    stop: CancellationToken,
) {
    let mut shown = None;
    loop {
        let until = certificates.serving_until_ms();
        if until != shown
            && let Some(until) = until
        {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let left_ms = until.saturating_sub(now.as_millis() as u64);
            let at = recorder.stamp();
            let until_ms = recorder.now_ms() + left_ms;
            recorder.trace(
                at,
                format_args!("m{machine} serves a certificate valid until {until_ms}"),
            );
            recorder.add(|record| record.certificates.push(Certificate { at, machine, until_ms }));
        }
        shown = until;
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
            () = stop.cancelled() => return,
        }
    }
}

/// Returns true if the formation is reached and no transition is in flight.
fn is_converged(membership: &MembershipView) -> bool {
    let target = membership.state().formation().resolve(membership.eligible());
    let raft: &RaftView = membership.config();
    membership.state().in_flight().is_none()
        && raft.voters.len() == target.votes()
        && raft.learners.len() == target.standbys
}

/// Returns the member's current state for the final report.
pub(crate) async fn report(host: &Host, member: &Member, stores: &Stores, gate: &ApiRouter) -> FinalState {
    let mut raft = member.raft_state();
    let mut membership = member.membership_view();
    // These reads are atomic: no entry is applied between them.
    let store = stores.current().filter(|_| raft.is_some());
    let mut store = store.map(|store| (store.hash_kv().hash, host.applied.load(Ordering::Relaxed)));
    let read = member.consensus();
    let mut api = raft.is_some() && {
        use revoada_core::consensus::Consensus;
        read.read_index(Duration::from_secs(3)).await.is_ok()
    };
    // Without a replica, including one removed meanwhile, the API depends on other members.
    if !api && member.raft_state().is_none() {
        (raft, store, membership) = (None, None, member.membership_view());
        api = gate.is_open();
    }
    FinalState {
        machine: host.number,
        member: Some(member.id()),
        running: true,
        halted: member.watch_halted().borrow().clone(),
        applied: raft.map(|raft| raft.applied),
        store,
        epoch: membership.version().epoch,
        state: Some(membership.shared_state()),
        raft: Some(membership.config().clone()),
        api,
    }
}

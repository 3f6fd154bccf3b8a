//! The schedule in the settings: the members' orders for backups, checks and prunes, and each claim's [`Turn`].
//!
//! A member names its repository and interval in its notice, because members can differ below format level 7. One of
//! 0.4.0 takes no orders, and schedules itself.

use std::collections::BTreeMap;

use engenho_volume_api::backups::{LastBackup, VolumeBackup};
use kube::ResourceExt;
use serde_json::json;

use super::super::turn::{self, Turn};
use super::super::view::Bound;
use super::deadlines::{has_forgotten, since_ms};
use super::{Plan, TASK_MS_MAX, View, Write, has_passed};
use crate::orders::{self, Chore, Destination, Duties, Latest, Order, Receipt};
use crate::service::duty::{Peer, scheduled_node, upkeep};
use crate::{ClaimName, api};

/// Delay of a claim's second attempt in a round.
const ROUND_RETRY_MS: u64 = 10_000;
/// Length of [`Duties::excluded`], which keeps the annotation below 32 KiB with the usual names.
const EXCLUDED_MAX: usize = 512;

/// A claim of a built-in provisioner.
struct Claim<'a> {
    name: &'a ClaimName,
    bound: Bound<'a>,
    /// The member that backs it up.
    in_charge: Option<&'a Peer>,
    turn: Option<Turn>,
    /// True while a member that holds it has the order for its backup.
    is_ordered: bool,
}

/// Returns the member that makes a claim's scheduled backups.
pub(in crate::cluster) fn in_charge<'a>(view: &'a View, name: &ClaimName, bound: &Bound<'_>) -> Option<&'a Peer> {
    let holders = bound.holders.as_deref().filter(|_| !bound.opts_out())?;
    scheduled_node(&name.to_string(), holders, &view.peers)
}

pub(super) fn plan(view: &View, plan: &mut Plan) {
    let claims = view.claims.keys().filter_map(|name| {
        let bound = view.bound(name)?;
        Some(Claim {
            name,
            in_charge: in_charge(view, name, &bound).filter(|_| bound.pending_import().is_none()),
            turn: Turn::of(&bound).map(|turn| without_lost_backup(view, &bound, turn)),
            bound,
            is_ordered: false,
        })
    });
    let mut claims = Vec::from_iter(claims);
    let mut members = Vec::new();
    for peer in &view.peers {
        let known = view.nodes.get(&peer.name).and_then(|node| Duties::of(node));
        let mut duties = peer.takes_orders().then(|| known.clone().unwrap_or_default());
        duties.iter_mut().for_each(|it| end_order(view, peer, it, &mut claims));
        members.push((peer, known, duties));
    }
    // A turn is stored before its order is withdrawn, so that a change of leader repeats no backup.
    for claim in claims.iter().filter(|claim| claim.turn != Turn::of(&claim.bound)) {
        let volume = claim.bound.volume;
        let annotations = json!({turn::ANNOTATION: json!(claim.turn).to_string()});
        let patch = json!({"metadata": {"uid": volume.uid(), "annotations": annotations}});
        let path = format!("/api/v1/persistentvolumes/{}", volume.name_any());
        plan.writes.push(Write::Patch(path, patch));
    }
    let orders = members
        .iter()
        .filter_map(|(peer, _, duties)| Some((peer, duties.as_ref()?.order.as_ref()?)));
    for (peer, order) in orders {
        // Its volume may have got another member in charge meanwhile.
        if let Some(claim) = subject(&mut claims, peer, order) {
            claim.is_ordered = true;
        }
    }
    for (peer, known, mut duties) in members {
        duties.iter_mut().for_each(|it| assign(view, peer, it, &claims));
        if duties != known {
            let value = duties.map(|duties| json!(duties).to_string());
            let patch = json!({"metadata": {"annotations": {orders::ANNOTATION: value}}});
            plan.writes
                .push(Write::Patch(format!("/api/v1/nodes/{}", peer.name), patch));
        }
    }
}

impl Claim<'_> {
    fn is_held_by(&self, peer: &Peer) -> bool {
        self.bound.holders.iter().flatten().any(|node| *node == peer.name)
    }

    fn is_assigned_to(&self, peer: &Peer) -> bool {
        self.in_charge.is_some_and(|in_charge| in_charge.name == peer.name)
    }

    fn is_subject_of(&self, order: &Order) -> bool {
        let own = self.bound.volume.metadata.name.as_ref();
        matches!(&order.chore, Chore::Backup { claim, volume, .. } if claim == self.name && Some(volume) == own)
    }

    /// Returns the turn, unless it was in another repository than that of the member.
    fn turn_at(&self, peer: &Peer) -> Option<&Turn> {
        self.turn.as_ref().filter(|turn| turn.location == peer.location())
    }

    fn is_due(&self, view: &View, peer: &Peer, round: u64) -> bool {
        let turn = self.turn_at(peer);
        if round > 0 {
            return turn.is_none_or(|turn| {
                turn.round != round || !turn.has_settled(round) && has_passed(view, turn.ended_ms, ROUND_RETRY_MS)
            });
        }
        let unsaved = record_of(peer, &self.bound).filter(|record| record.last.is_none());
        let latest = match (turn, unsaved) {
            (None, _) => Latest::None(since_ms(view, &self.bound)),
            // The member's metrics show no backup of a volume that has moved to it.
            (Some(turn), Some(record)) if turn.node != peer.name => Latest::None(record.since_ms),
            (Some(turn), _) if turn.error.is_some() => Latest::Failed(turn.ended_ms),
            _ if peer.destination().is_some() => return false,
            (Some(turn), _) => Latest::Saved(turn.started_ms),
        };
        let interval_seconds = peer.interval_seconds();
        interval_seconds.is_some_and(|seconds| latest.is_due(seconds.saturating_mul(1_000), view.now_ms))
    }

    fn add_turn(&mut self, view: &View, peer: &Peer, (started_ms, round): (u64, u64), receipt: &Receipt) {
        let known = self.turn_at(peer).cloned().unwrap_or_default();
        let saved = receipt.backup.clone().map(|last| LastBackup {
            id: format!("{:.64}", last.id),
            ..last
        });
        let has_failed = saved.is_none() && (receipt.covered_ms.is_none() || round > 0);
        let (round, attempts) = match round {
            0 => (known.round, known.attempts),
            round if round == known.round => (round, known.attempts.saturating_add(1)),
            round => (round, 1),
        };
        self.turn = Some(Turn {
            claim_uid: self.bound.claim.uid().unwrap_or_default(),
            location: peer.location().to_owned(),
            node: peer.name.clone(),
            round,
            attempts,
            started_ms: receipt.covered_ms.unwrap_or(started_ms),
            ended_ms: receipt.covered_ms.unwrap_or(view.now_ms),
            backup: saved.or(known.backup),
            error: has_failed.then(|| api::shorten(receipt.error.as_deref().unwrap_or_default())),
        });
    }
}

/// Returns the claim of an order. A node can change its own annotations, and must not speak for the volume of another.
fn subject<'a, 'b>(claims: &'a mut [Claim<'b>], peer: &Peer, order: &Order) -> Option<&'a mut Claim<'b>> {
    let mut held = claims.iter_mut().filter(|claim| claim.is_held_by(peer));
    held.find(|claim| claim.is_subject_of(order))
}

fn record_of<'a>(peer: &'a Peer, bound: &Bound<'_>) -> Option<&'a VolumeBackup> {
    let volume = bound.volume.metadata.name.as_ref();
    peer.records.iter().find(|record| volume == Some(&record.volume))
}

/// Turns a backup that was deleted or found damaged into a failure, so that it is replaced.
fn without_lost_backup(view: &View, bound: &Bound<'_>, mut turn: Turn) -> Turn {
    let maker = view.peers.iter().find(|peer| peer.name == turn.node);
    let record = maker.and_then(|peer| record_of(peer, bound));
    let is_lost = |last: &mut LastBackup| {
        record.is_some_and(|record| has_forgotten(record, last))
            || view.peers.iter().any(|peer| peer.notice.damaged.contains(&last.id))
    };
    if turn.backup.take_if(is_lost).is_some() {
        turn.error
            .get_or_insert_with(|| "its backup was deleted, or is damaged".to_owned());
    }
    turn
}

/// Withdraws an order that has ended, or will not, and records its result. A check gives way to a requested round.
fn end_order(view: &View, peer: &Peer, duties: &mut Duties, claims: &mut [Claim<'_>]) {
    let is_awaited = view.open_round().is_some_and(|round| round.is_requested);
    let is_over = |order: &mut Order| {
        peer.receipt(order).is_some()
            || !peer.is_ready
            || has_passed(view, order.id, TASK_MS_MAX)
            || is_awaited && matches!(order.chore, Chore::Check(_))
    };
    let Some(order) = duties.order.take_if(is_over) else {
        return;
    };
    match (&order.chore, subject(claims, peer, &order), peer.receipt(&order)) {
        (Chore::Backup { round, .. }, Some(claim), Some(receipt)) => {
            claim.add_turn(view, peer, (order.id, *round), receipt);
        }
        (Chore::Check(_), ..) => duties.checked_ms = view.now_ms,
        _ => {}
    }
}

/// Brings a member's duties up to date, and gives it an order if it is free.
fn assign(view: &View, peer: &Peer, duties: &mut Duties, claims: &[Claim<'_>]) {
    if !peer.is_ready {
        return;
    }
    let excluded = claims
        .iter()
        .filter(|it| it.is_held_by(peer) && !it.is_assigned_to(peer));
    duties.excluded = excluded
        .map(|it| it.bound.volume.name_any())
        .take(EXCLUDED_MAX)
        .collect();
    let rounds = view.rounds.as_ref().filter(|it| !it.repository_id.is_empty());
    let rounds = rounds.filter(|rounds| peer.destination() == Some(&rounds.location));
    duties.destination = rounds.map(|rounds| Destination {
        location: rounds.location.clone(),
        id: rounds.repository_id.clone(),
    });
    if duties.order.is_some() || peer.destination().is_some() && rounds.is_none() {
        return;
    }
    let running = rounds.and_then(|rounds| rounds.running.as_ref());
    let chore = match running {
        Some(running) if running.is_open => next_backup(view, peer, claims, running.since_ms),
        Some(_) => None,
        None => {
            upkeep(peer, &view.peers, duties.checked_ms, view.now_ms).or_else(|| next_backup(view, peer, claims, 0))
        }
    };
    duties.order = chore.map(|chore| {
        let mut order = Order { id: view.now_ms, chore };
        order.id += u64::from(peer.receipt(&order).is_some());
        order
    });
}

/// Returns the longest-waiting due claim of the first namespace. After a backup, its namespace yields to the others for
/// as long as that took, so a tenant's slow hooks or huge sparse files cannot use up their time.
fn next_backup(view: &View, peer: &Peer, claims: &[Claim<'_>], round: u64) -> Option<Chore> {
    let own = || claims.iter().filter(|claim| claim.is_assigned_to(peer));
    let mut yields = BTreeMap::<&str, u64>::new();
    for (claim, turn) in own().filter_map(|claim| Some((claim, claim.turn.as_ref()?))) {
        let until_ms = yields.entry(&claim.name.namespace).or_default();
        let took_ms = turn.ended_ms.saturating_sub(turn.started_ms);
        *until_ms = turn.ended_ms.saturating_add(took_ms).max(*until_ms);
    }
    let due = own().filter(|claim| !claim.is_ordered && claim.is_due(view, peer, round));
    let next = due.min_by_key(|claim| {
        let started_ms = claim.turn.as_ref().map(|turn| turn.started_ms);
        (yields.get(claim.name.namespace.as_str()), started_ms)
    })?;
    Some(Chore::Backup {
        claim: next.name.clone(),
        volume: next.bound.volume.name_any(),
        round,
    })
}

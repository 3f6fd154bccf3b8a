//! The ledger of each claim, from its BackupSchedules and from the schedule in the settings.

use std::collections::BTreeMap;

use engenho_controller_runtime::reference;
use engenho_volume_api::backups::{BackupVerification, LastBackup, VolumeBackup};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use serde_json::json;

use super::super::ledger::{ANNOTATION, GRACE_MS_MIN, Ledger, deadline_ms};
use super::super::summary::Lost;
use super::super::view::Bound;
use super::{Plan, View, Write, has_passed, in_charge, is_future};
use crate::service::duty::Peer;
use crate::service::volumes::opts_out;
use crate::{ClaimName, api};

/// Events expire after an hour, so a warning is repeated.
const REPEAT_MS: u64 = 50 * 60_000;

/// One schedule's ledger for a claim, and the cause of a delay.
pub(super) struct Expectation {
    pub ledger: Ledger,
    /// The reason why the next backup has not arrived, for the claim's users.
    pub cause: String,
    /// More of it, for administrators.
    pub detail: Option<String>,
}

/// Returns the time since which backups of a claim are expected.
pub(super) fn since_ms(view: &View, bound: &Bound<'_>) -> u64 {
    Ledger::of(bound.volume).map_or(view.now_ms, |known| known.since_ms.min(view.now_ms))
}

pub(super) fn verification(claim: &str, backup: &str, time_ms: u64) -> BackupVerification {
    let mut verification = BackupVerification::default();
    (verification.claim, verification.backup) = (claim.to_owned(), backup.to_owned());
    verification.time_ms = time_ms;
    verification
}

/// Stores the ledgers in the PersistentVolumes, and returns those of the claims that have lost theirs.
pub(super) fn plan(view: &View, mut expectations: BTreeMap<ClaimName, Expectation>, plan: &mut Plan) -> Vec<Lost> {
    let mut lost = Vec::new();
    for (name, claim) in &view.claims {
        if view.is_lost(claim) {
            lost.extend(follow_lost(view, name, claim, expectations.remove(name), plan));
        }
        let Some(bound) = view.bound(name) else { continue };
        let known = Ledger::of(bound.volume);
        let of_object = expectations.remove(name);
        let of_members = of_members(view, name, &bound, known.as_ref(), of_object.is_some());
        let earliest = of_object
            .into_iter()
            .chain(of_members)
            .min_by_key(|it| it.ledger.deadline_ms);
        if earliest.is_none() && view.is_partial && !bound.opts_out() {
            continue;
        }
        let ledger = earliest.map(|expectation| judge(view, claim, expectation, known.as_ref(), plan));
        if ledger.is_none() && known.is_some() && !bound.opts_out() && view.namespaces.contains_key(&name.namespace) {
            let message = "Backups have stopped, because the claim's BackupSchedule was deleted or suspended, or no \
                longer selects it";
            plan.warn(reference(bound.claim), "BackupUnscheduled", message.to_owned());
        }
        if ledger != known {
            let value = ledger.map(|ledger| json!(ledger).to_string());
            let patch = json!({"metadata": {"uid": bound.volume.uid(), "annotations": {ANNOTATION: value}}});
            let path = format!("/api/v1/persistentvolumes/{}", bound.volume.name_any());
            plan.writes.push(Write::Patch(path, patch));
        }
    }
    lost
}

/// Returns the stored ledger of a claim that has lost its PersistentVolume.
fn known_lost<'a>(view: &'a View, claim: &PersistentVolumeClaim) -> Option<&'a Ledger> {
    let mut all = view.summary.as_ref()?.lost.iter().map(|lost| &lost.ledger);
    all.find(|ledger| claim.metadata.uid.as_ref() == Some(&ledger.claim_uid))
}

/// Returns what a schedule expects of a claim that has lost its PersistentVolume. No backup can arrive, so it is
/// overdue as soon as this cannot be the replacement of that object by a restore.
pub(super) fn of_lost(
    view: &View,
    name: &ClaimName,
    claim: &PersistentVolumeClaim,
    schedule: &str,
    interval_seconds: u64,
) -> Expectation {
    let known = known_lost(view, claim);
    let since_ms = known.map_or(view.now_ms, |known| known.since_ms.min(view.now_ms));
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
    let records = view.peers.iter().flat_map(|peer| &peer.records);
    let recorded = records.filter(|record| Some(&record.volume) == volume);
    let saved = recorded
        .map(|record| &record.last)
        .chain(known.map(|known| &known.last));
    let last = saved.flatten().max_by_key(|last| last.time_ms).cloned();
    let cause = "it has lost its PersistentVolume; adopt its data, restore it, or delete the claim";
    Expectation {
        ledger: Ledger {
            claim: name.to_string(),
            claim_uid: claim.uid().unwrap_or_default(),
            schedule: schedule.to_owned(),
            interval_seconds,
            since_ms,
            deadline_ms: since_ms + GRACE_MS_MIN,
            last: last.map(|last| LastBackup {
                id: format!("{:.64}", last.id),
                ..last
            }),
            cause: cause.to_owned(),
            ..Ledger::default()
        },
        cause: cause.to_owned(),
        detail: None,
    }
}

/// Returns the ledger of a claim that has lost its PersistentVolume, if any schedule covers it.
fn follow_lost(
    view: &View,
    name: &ClaimName,
    claim: &PersistentVolumeClaim,
    of_object: Option<Expectation>,
    plan: &mut Plan,
) -> Option<Lost> {
    let known = known_lost(view, claim);
    let of_members = || {
        let remembered = known.filter(|known| known.schedule.is_empty() || view.is_partial);
        let of_cluster = view.summary.as_ref().map(|summary| summary.interval_seconds);
        let of_cluster = of_cluster.filter(|seconds| *seconds > 0 && view.may_be_built_in(claim));
        let interval_seconds = remembered.map(|known| known.interval_seconds).or(of_cluster)?;
        Some(of_lost(view, name, claim, "", interval_seconds))
    };
    let expectation = of_object.or_else(of_members).filter(|_| !opts_out(claim))?;
    Some(Lost {
        volume: claim.spec.as_ref()?.volume_name.clone()?,
        ledger: judge(view, claim, expectation, known, plan),
    })
}

/// Completes a ledger, and warns the claim's users of an overdue or damaged backup.
fn judge(
    view: &View,
    claim: &PersistentVolumeClaim,
    expectation: Expectation,
    known: Option<&Ledger>,
    plan: &mut Plan,
) -> Ledger {
    let Expectation {
        mut ledger,
        cause,
        detail,
    } = expectation;
    let verified = ledger
        .verified
        .take()
        .into_iter()
        .chain(known.and_then(|known| known.verified.clone()));
    let is_void =
        |it: &BackupVerification| ledger.is_damaged && ledger.last.as_ref().is_some_and(|last| last.id == it.backup);
    let forgotten = known
        .and_then(|known| known.last.as_ref())
        .filter(|old| ledger.last.as_ref().is_none_or(|last| last.time_ms < old.time_ms));
    let is_forgotten = |it: &BackupVerification| forgotten.is_some_and(|old| old.id == it.backup);
    let verified = verified
        .filter(|it| !is_void(it) && !is_forgotten(it))
        .max_by_key(|it| it.time_ms);
    ledger.verified = verified;
    let (reason, message) = if view.now_ms > ledger.deadline_ms {
        ledger.cause = detail.map_or_else(|| cause.clone(), |detail| format!("{cause}: {detail}"));
        ("BackupOverdue", format!("The {}: {cause}", ledger.describe_delay()))
    } else if ledger.is_damaged {
        (
            "BackupDamaged",
            "The last backup is damaged, and cannot be restored".to_owned(),
        )
    } else {
        return ledger;
    };
    ledger.warned_ms = known.map_or(0, |known| known.warned_ms);
    let is_newly_overdue = (ledger.warned_ms..view.now_ms).contains(&ledger.deadline_ms);
    if ledger.warned_ms == 0 || is_newly_overdue || has_passed(view, ledger.warned_ms, REPEAT_MS) {
        ledger.warned_ms = view.now_ms;
        plan.warn(reference(claim), reason, message);
    }
    ledger
}

/// Returns whether the node that made `last` has dropped it from its record, and has not just lost its state.
pub(super) fn has_forgotten(record: &VolumeBackup, last: &LastBackup) -> bool {
    let has_recorded = record.attempt_ms >= last.time_ms && (record.error.is_none() || record.since_ms <= last.time_ms);
    has_recorded && record.last.as_ref().is_none_or(|own| own.time_ms < last.time_ms)
}

/// Returns what the schedules in the members' configurations expect of a claim.
///
/// Once any member has one, every claim that no BackupSchedule covers is expected to be backed up. That lasts when the
/// schedule disappears, because a lost configuration looks no different from a removed one.
fn of_members(
    view: &View,
    name: &ClaimName,
    bound: &Bound<'_>,
    known: Option<&Ledger>,
    is_covered: bool,
) -> Option<Expectation> {
    let holders = bound.holders.as_deref().filter(|_| !bound.opts_out())?;
    let claim = name.to_string();
    let in_charge = in_charge(view, name, bound);
    if is_covered && in_charge.is_none() {
        return None;
    }
    let remembered = known.filter(|known| known.schedule.is_empty());
    let longest = view.peers.iter().filter_map(Peer::interval_seconds).max();
    let interval_seconds = in_charge.and_then(Peer::interval_seconds);
    let interval_seconds = interval_seconds
        .or(remembered.map(|known| known.interval_seconds))
        .or(longest)?;
    let mut ledger = Ledger {
        claim_uid: bound.claim.uid().unwrap_or_default(),
        interval_seconds,
        since_ms: since_ms(view, bound),
        node: known
            .map_or(holders.first().copied().unwrap_or_default(), |known| {
                known.node.as_str()
            })
            .to_owned(),
        last: known
            .and_then(|known| known.last.clone())
            .filter(|last| !is_future(view, last.time_ms)),
        ..Ledger::default()
    };
    let volume = bound.volume.name_any();
    let mut failure = None;
    // A node without the volume has no say, so that it cannot hide a missing backup.
    for peer in view.peers.iter().filter(|peer| holders.contains(&peer.name.as_str())) {
        let Some(record) = peer.records.iter().find(|it| it.claim == claim && it.volume == volume) else {
            continue;
        };
        if let Some(error) = record
            .error
            .as_ref()
            .filter(|_| in_charge.is_some_and(|it| it.name == peer.name))
        {
            failure = Some(api::shorten(error));
        }
        ledger
            .last
            .take_if(|last| peer.name == ledger.node && has_forgotten(record, last));
        let is_newer = |last: &&LastBackup| {
            !is_future(view, last.time_ms) && ledger.last.as_ref().is_none_or(|it| it.time_ms < last.time_ms)
        };
        if let Some(last) = record.last.as_ref().filter(is_newer).cloned() {
            let id = format!("{:.64}", last.id);
            (ledger.node, ledger.last) = (peer.name.clone(), Some(LastBackup { id, ..last }));
        }
    }
    let notices = || view.peers.iter().map(|peer| &peer.notice);
    let verified = notices().flat_map(|notice| &notice.verified);
    let verified = verified
        .filter(|it| it.claim == claim && it.time_ms <= view.now_ms)
        .max_by_key(|it| it.time_ms);
    ledger.verified = verified.map(|it| verification(&claim, &format!("{:.64}", it.backup), it.time_ms));
    if let Some(last) = &ledger.last {
        let was_damaged = known.filter(|known| known.is_damaged && known.last.as_ref() == Some(last));
        let is_cleared =
            |known: &Ledger| verified.is_some_and(|it| it.backup == last.id && it.time_ms > known.warned_ms);
        let is_reported = notices().any(|notice| notice.damaged.contains(&last.id));
        ledger.is_damaged = is_reported || was_damaged.is_some_and(|known| !is_cleared(known));
    }
    // A node stops counting a damaged backup. The alarm lasts until there is a later one.
    if let Some(known) = known {
        let is_lost = |lost: &LastBackup| {
            ledger.last.as_ref().is_none_or(|last| last.time_ms < lost.time_ms)
                && notices().any(|notice| notice.damaged.contains(&lost.id))
        };
        let is_unreplaced = known.is_damaged && known.last.is_none() && ledger.last.is_none();
        ledger.is_damaged |= is_unreplaced || known.last.as_ref().is_some_and(is_lost);
    }
    ledger.deadline_ms = deadline_ms(
        interval_seconds.saturating_mul(1_000),
        ledger.since_ms,
        ledger.last.as_ref(),
    );
    ledger.claim = claim;
    let cause = match (
        in_charge,
        holders.iter().find(|node| view.is_ready(node)),
        holders.first(),
    ) {
        (Some(peer), ..) if failure.is_some() => format!("the latest attempt on node {} failed", peer.name),
        (Some(peer), ..) => format!("node {} has not finished one", peer.name),
        (_, Some(_), _) if longest.is_none() => format!(
            "no member has a backup schedule any more; if that is intended, run `kubectl annotate pv --all {ANNOTATION}-`"
        ),
        (_, Some(node), _) => format!(
            "node {node}, which has the volume, has no backup schedule; create a BackupSchedule, or annotate the claim \
             with engenho.io/backup=false"
        ),
        (_, _, Some(node)) => format!("node {node}, which has the volume, is not ready"),
        _ => "no node has a current copy of the volume".to_owned(),
    };
    Some(Expectation {
        ledger,
        cause: bound.pending_import().map_or(cause, str::to_owned),
        detail: failure,
    })
}

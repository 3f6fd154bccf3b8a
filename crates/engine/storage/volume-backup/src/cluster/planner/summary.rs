//! The summary: whether the cluster has backups at all, the claims without a volume, and the failed Backups.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use foundation::ordered::Order;
use serde_json::json;

use super::super::ledger::Ledger;
use super::super::objects::{Backup, Phase, unix_ms};
use super::super::summary::{ANNOTATION, ENTRIES_MAX, Failure, Lost, NAMESPACE, Summary};
use super::{Objects, Plan, View, Write};
use crate::service::duty::Peer;
use crate::{ClaimName, api};

pub(super) fn plan(view: &View, objects: &Objects, mut lost: Vec<Lost>, plan: &mut Plan) {
    let volumes = view.persistent_volumes.values();
    let ledgers = Vec::from_iter(volumes.filter_map(|volume| Ledger::current(volume)));
    let remembered = ledgers.iter().filter(|ledger| ledger.schedule.is_empty());
    let intervals = view.peers.iter().filter_map(Peer::interval_seconds);
    let interval_seconds = intervals.chain(remembered.map(|ledger| ledger.interval_seconds)).max();
    let is_unused = objects.is_empty() && interval_seconds.is_none() && ledgers.is_empty() && lost.is_empty();
    let more_lost = lost.len().saturating_sub(ENTRIES_MAX);
    lost.order_by(|a, b| (a.ledger.deadline_ms, &a.ledger.claim).cmp(&(b.ledger.deadline_ms, &b.ledger.claim)));
    lost.truncate(ENTRIES_MAX);
    let summary = (!is_unused || view.is_partial).then(|| Summary {
        interval_seconds: interval_seconds.unwrap_or_default(),
        lost,
        more_lost,
        failed: failures(view, &objects.backups),
    });
    if summary != view.summary {
        let value = summary.map(|summary| json!(summary).to_string());
        let patch = json!({"metadata": {"annotations": {ANNOTATION: value}}});
        plan.writes
            .push(Write::Patch(format!("/api/v1/namespaces/{NAMESPACE}"), patch));
    }
}

/// Returns the claims whose latest attempt is a failed Backup.
fn failures(view: &View, backups: &[Backup]) -> Vec<Failure> {
    let ended_ms = |backup: &Backup| unix_ms(backup.status.own.ended_at.as_ref());
    // Times have whole seconds, and a backup can fail at once.
    let times = |backup: &Backup| (ended_ms(backup), unix_ms(backup.status.own.started_at.as_ref()));
    let mut latest = BTreeMap::<ClaimName, &Backup>::new();
    for backup in backups
        .iter()
        .filter(|backup| !backup.spec.forget && ended_ms(backup) > 0)
    {
        let known = latest.entry(backup.claim(&backup.spec.claim_name)).or_insert(backup);
        if times(backup) > times(known) {
            *known = backup;
        }
    }
    let failure = |(name, backup): (ClaimName, &Backup)| {
        let bound = view.bound(&name).filter(|_| backup.status.own.phase == Phase::Failed)?;
        let time_ms = ended_ms(backup);
        let is_of_namesake = time_ms < unix_ms(bound.claim.metadata.creation_timestamp.as_ref());
        // The end of a schedule also ends its alerts.
        let is_unscheduled = !backup.spec.schedule_name.is_empty() && Ledger::of(bound.volume).is_none();
        let claim = name.to_string();
        let records = view.peers.iter().flat_map(|peer| &peer.records);
        let mut saved = records
            .filter(|record| record.claim == claim)
            .flat_map(|record| &record.last);
        if is_of_namesake || is_unscheduled || saved.any(|last| last.time_ms > time_ms) {
            return None;
        }
        Some(Failure {
            volume: bound.volume.metadata.name.clone()?,
            claim,
            node: backup.status.own.node.clone(),
            time_ms,
            error: api::shorten(&format!("Backup {} failed: {}", backup.name(), backup.message())),
        })
    };
    let mut failures = Vec::from_iter(latest.into_iter().filter_map(failure));
    failures.order_by(|a, b| (Reverse(a.time_ms), &a.claim).cmp(&(Reverse(b.time_ms), &b.claim)));
    failures.truncate(ENTRIES_MAX);
    failures
}

//! BackupSchedules: the creation of Backups, and the deadline of each selected claim.

use std::collections::BTreeMap;

use engenho_apimachinery::json_selector;
use engenho_volume_api::backups::LastBackup;
use foundation::ordered::Order;
use kube::ResourceExt;
use serde_json::json;

use super::super::API_VERSION;
use super::super::ledger::{Ledger, deadline_ms};
use super::super::objects::{
    BACKUPS, Backup, DAY_MS, Phase, Repository, Schedule, collection, interval_ms, time, unix_ms,
};
use super::super::view::Bound;
use super::backups::node_for;
use super::deadlines::{Expectation, of_lost, since_ms, verification};
use super::{Objects, Obstacle, Plan, View, Write, has_passed, is_future, usable};
use crate::ClaimName;
use crate::orders::FIRST_DELAY_MS;
use crate::service::volumes::opts_out;

/// Delays after the first, second and further failures in a row. As many failed Backups are kept.
pub(in crate::cluster) const RETRIES_MS: [u64; 3] = [60_000, 300_000, 900_000];

/// Returns, for each claim, the expectation with the earliest deadline.
pub(super) fn plan(view: &View, objects: &mut Objects, plan: &mut Plan) -> BTreeMap<ClaimName, Expectation> {
    let mut by_claim = BTreeMap::<ClaimName, Vec<&Backup>>::new();
    for backup in &objects.backups {
        by_claim
            .entry(backup.claim(&backup.spec.claim_name))
            .or_default()
            .push(backup);
    }
    let mut expectations = BTreeMap::<ClaimName, Expectation>::new();
    for schedule in &mut objects.schedules {
        let observed = schedule.ready().map(|ready| ready.observed_generation);
        if observed != Some(schedule.metadata.generation)
            || is_future(view, unix_ms(schedule.status.own.changed_at.as_ref()))
        {
            schedule.status.own.changed_at = Some(time(view.now_ms));
        }
        let repository = usable(
            view,
            &objects.repositories,
            &schedule.spec.repository_name,
            schedule.namespace(),
        );
        let is_active = !schedule.spec.suspend && view.namespaces.contains_key(schedule.namespace());
        let claims = view.claims.range(schedule.claim("")..);
        let claims = claims.take_while(|(name, _)| is_active && name.namespace == schedule.namespace());
        let mut selected = 0;
        let mut current = 0;
        let mut newest_ms = 0;
        let mut problem = None;
        for (name, claim) in claims {
            let is_selected =
                json_selector::matches(&schedule.spec.selector, &json!(claim.labels())) && !opts_out(&**claim);
            let backups = by_claim.get(name).map_or(&[][..], Vec::as_slice);
            if is_selected && view.is_lost(claim) {
                let interval_seconds = interval_ms(&schedule.spec.interval).unwrap_or(DAY_MS) / 1_000;
                let mut expectation = of_lost(view, name, claim, schedule.name(), interval_seconds);
                let ledger = &mut expectation.ledger;
                let saved = backups.iter().filter(|it| {
                    it.status.own.phase == Phase::Completed && it.status.own.claim_uid == ledger.claim_uid
                });
                let saved = saved.map(|it| summary(it)).chain(ledger.last.clone());
                ledger.last = saved.max_by_key(|last| last.time_ms);
                expectations.entry(name.clone()).or_insert(expectation);
                selected += 1;
                problem = Some(("ClaimLost", format!("claim {name} has lost its volume")));
                continue;
            }
            let Some(bound) = view.bound(name).filter(|bound| is_selected && !bound.opts_out()) else {
                continue;
            };
            let expectation = follow(view, schedule, &repository, &bound, backups, plan);
            let ledger = &expectation.ledger;
            let cause = &expectation.cause;
            selected += 1;
            newest_ms = ledger.last.as_ref().map_or(0, |last| last.time_ms).max(newest_ms);
            if view.now_ms > ledger.deadline_ms {
                problem = Some(("Overdue", format!("{}: {cause}", ledger.describe_delay())));
            } else if ledger.last.is_none() {
                problem.get_or_insert_with(|| ("Waiting", format!("claim {name} has no backup yet: {cause}")));
            } else {
                current += 1;
            }
            let known = expectations.get(name);
            if known.is_none_or(|known| ledger.deadline_ms < known.ledger.deadline_ms) {
                expectations.insert(name.clone(), expectation);
            }
        }
        let (reason, message) = match (repository, problem) {
            _ if schedule.spec.suspend => ("Suspended", "no backups are made".to_owned()),
            (Err(obstacle), _) | (_, Some(obstacle)) => obstacle,
            _ if selected == 0 => ("NoClaims", "it selects no claim that is in use".to_owned()),
            _ => ("BackedUp", "every selected claim has a recent backup".to_owned()),
        };
        schedule.status.own.backed_up = format!("{current}/{selected}");
        if newest_ms > 0 {
            schedule.status.own.last_backup_time = Some(time(newest_ms));
        }
        schedule.set_ready(reason == "BackedUp", reason, &message, view.now_ms);
    }
    expectations
}

/// Creates a claim's next Backup if it is due, and returns what the schedule expects of the claim.
fn follow(
    view: &View,
    schedule: &Schedule,
    repository: &Result<&Repository, Obstacle>,
    bound: &Bound<'_>,
    backups: &[&Backup],
    plan: &mut Plan,
) -> Expectation {
    let spec = &schedule.spec;
    let interval_ms = interval_ms(&spec.interval).unwrap_or(DAY_MS);
    let uid = bound.claim.uid().unwrap_or_default();
    let mut own = backups.to_vec();
    own.retain(|it| it.spec.schedule_name == schedule.name() && it.spec.repository_name == spec.repository_name);
    let is_dated = |it: &Backup| !is_future(view, it.created_ms().max(unix_ms(it.status.own.started_at.as_ref())));
    own.order_by_key(|it| std::cmp::Reverse((is_dated(it), it.created_ms())));
    let last = own.iter().filter(|it| is_dated(it)).find(|it| {
        let status = &it.status.own;
        let is_there = repository
            .as_ref()
            .ok()
            .is_none_or(|it| it.status.own.id == status.repository_id);
        status.phase == Phase::Completed && status.claim_uid == uid && is_there && !it.spec.forget
    });
    let (unfinished, ended): (Vec<&Backup>, Vec<&Backup>) = own
        .iter()
        .partition(|it| matches!(it.status.own.phase, Phase::Pending | Phase::Running));
    let unfinished = unfinished.first();
    let failures = ended
        .iter()
        .take_while(|it| it.status.own.phase == Phase::Failed)
        .count();
    let worthless = own
        .iter()
        .filter(|it| matches!(it.status.own.phase, Phase::Failed | Phase::Lost));
    worthless.skip(RETRIES_MS.len()).for_each(|backup| plan.delete(backup));

    let node = match bound.pending_import() {
        Some(message) => Err(("ImportPending", message.to_owned())),
        None => repository
            .clone()
            .and_then(|repository| node_for(view, bound, repository)),
    };
    let (from, delay_ms) = match (failures, last) {
        (1.., _) => (
            ended[0].status.own.ended_at.as_ref(),
            RETRIES_MS[failures.min(RETRIES_MS.len()) - 1],
        ),
        (_, Some(last)) => (last.status.own.started_at.as_ref(), interval_ms),
        // The first backup of a new volume should have its first data.
        (_, None) => (bound.volume.metadata.creation_timestamp.as_ref(), FIRST_DELAY_MS),
    };
    let claim_name = bound.claim.name_any();
    if node.is_ok() && unfinished.is_none() && has_passed(view, unix_ms(from), delay_ms.min(interval_ms)) {
        let stem = format!("{claim_name:.48}");
        let backup = json!({
            "apiVersion": API_VERSION, "kind": "Backup",
            "metadata": {"generateName": format!("{}-", stem.trim_end_matches(['.', '-']))},
            "spec": {"repositoryName": spec.repository_name, "claimName": claim_name, "scheduleName": schedule.name()},
        });
        plan.writes
            .push(Write::Create(collection(BACKUPS, schedule.namespace()), backup));
    }

    let failure = (failures > 0).then(|| format!("Backup {} failed: {}", ended[0].name(), ended[0].message()));
    let cause = match (&node, unfinished, &failure) {
        (Err((_, message)), ..) => message.clone(),
        (_, Some(backup), _) => format!("Backup {} has not finished: {}", backup.name(), backup.message()),
        (.., Some(failure)) => failure.clone(),
        _ => "its Backup has not been created".to_owned(),
    };
    let verified = backups.iter().map(|it| &it.status.own).filter(|it| it.claim_uid == uid);
    let verified = verified.max_by_key(|it| unix_ms(it.verified_at.as_ref()));
    let claim = schedule.claim(&claim_name).to_string();
    let mut ledger = Ledger {
        verified: verified.and_then(|it| {
            Some(verification(
                &claim,
                &it.snapshot_id,
                unix_ms(Some(it.verified_at.as_ref()?)),
            ))
        }),
        claim,
        claim_uid: uid.clone(),
        schedule: schedule.name().to_owned(),
        interval_seconds: interval_ms / 1_000,
        since_ms: since_ms(view, bound),
        node: last
            .map_or(node.unwrap_or_default(), |last| last.status.own.node.as_str())
            .to_owned(),
        last: last.map(|last| summary(last)),
        cause: failure.unwrap_or_default(),
        ..Ledger::default()
    };
    // A changed schedule gets time for its first backup, but not beyond the deadline that it had.
    let usual_ms = deadline_ms(interval_ms, ledger.since_ms, ledger.last.as_ref());
    let changed_ms = unix_ms(schedule.status.own.changed_at.as_ref());
    let extended_ms = deadline_ms(interval_ms, changed_ms, ledger.last.as_ref());
    let known = Ledger::of(bound.volume).filter(|known| known.schedule == ledger.schedule);
    ledger.deadline_ms = usual_ms.max(known.map_or(extended_ms, |known| known.deadline_ms.min(extended_ms)));
    Expectation {
        ledger,
        cause,
        detail: None,
    }
}

fn summary(backup: &Backup) -> LastBackup {
    let status = &backup.status.own;
    let time_ms = unix_ms(status.started_at.as_ref());
    LastBackup {
        id: status.snapshot_id.clone(),
        time_ms,
        bytes: status.size_bytes.unwrap_or_default(),
        duration_ms: unix_ms(status.ended_at.as_ref()).saturating_sub(time_ms),
    }
}

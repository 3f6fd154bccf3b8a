//! Backups: the choice of their node, their outcome, the findings of checks, and their deletion.

use engenho_controller_runtime::reference;
use foundation::human::bytes;

use super::super::objects::{Backup, Phase, Repository, Schedule, time, unix_ms};
use super::super::view::Bound;
use super::{
    Objects, Obstacle, Plan, RETRY_MS, Subject, View, caretakers, has_passed, may_run, take_ended, usable,
    without_address,
};
use crate::task::{Outcome, Work};

pub(in crate::cluster) const UNSUPPORTED: &str =
    "the volume is not of a built-in provisioner: annotate the claim with engenho.io/backup=false";

pub(super) fn plan(view: &View, objects: &mut Objects, plan: &mut Plan) {
    let repositories = &objects.repositories;
    let mut expired = Vec::new();
    for (index, backup) in objects.backups.iter_mut().enumerate() {
        if let Some((task, mut outcome)) = take_ended(view, &mut backup.status.task) {
            for text in [&mut outcome.error, &mut outcome.warning].into_iter().flatten() {
                *text = without_address(text, repositories, &task.repository);
            }
            backup.status.own.ended_at = Some(time(view.now_ms));
            if let Work::Backup { claim, .. } = task.work {
                expired.extend(outcome.forgotten.drain(..).map(|id| (claim.clone(), id)));
                finish(view, backup, outcome, plan);
            } else if let Some(error) = outcome.error {
                backup.set_ready(false, "ForgetFailed", &error, view.now_ms);
            } else {
                backup.status.own.phase = Phase::Lost;
                backup.set_ready(false, "Forgotten", "the backup was deleted", view.now_ms);
            }
        }
        if backup.status.task.is_some() {
            continue;
        }
        let repository = usable(view, repositories, &backup.spec.repository_name, backup.namespace());
        if backup.spec.forget {
            if let Err((reason, message)) = forget(view, (index, backup), repository, plan) {
                backup.set_ready(false, reason, &message, view.now_ms);
            }
        } else if backup.status.own.phase == Phase::Pending {
            let waiting = start(view, (index, backup), repository, &objects.schedules, plan);
            let (reason, message) = waiting.unwrap_or_else(|obstacle| obstacle);
            backup.set_ready(false, reason, &message, view.now_ms);
        } else {
            apply_findings(view, backup, repositories, plan);
        }
    }
    for (claim, id) in expired {
        let is_expired = |it: &&Backup| it.status.own.snapshot_id == id && it.claim(&it.spec.claim_name) == claim;
        objects
            .backups
            .iter()
            .filter(is_expired)
            .for_each(|backup| plan.delete(backup));
    }
}

/// Returns the node that is to back up a claim.
pub(super) fn node_for<'a>(view: &View, bound: &Bound<'a>, repository: &Repository) -> Result<&'a str, Obstacle> {
    let Some(holders) = &bound.holders else {
        return Err(("UnsupportedVolume", UNSUPPORTED.to_owned()));
    };
    if let Some(node) = holders.iter().find(|node| may_run(view, repository, node)) {
        return Ok(node);
    }
    let message = match holders.iter().find(|node| view.is_ready(node)).or(holders.first()) {
        Some(node) if view.is_ready(node) => format!("node {node} does not match the repository's nodeSelector"),
        Some(node) => format!("node {node}, which has the volume, is not ready"),
        None => "no node has a current copy of the volume".to_owned(),
    };
    Err(("NoNode", message))
}

/// Queues a pending backup, and returns what it then waits for.
fn start(
    view: &View,
    (index, backup): (usize, &Backup),
    repository: Result<&Repository, Obstacle>,
    schedules: &[Schedule],
    plan: &mut Plan,
) -> Result<Obstacle, Obstacle> {
    let spec = &backup.spec;
    let claim = backup.claim(&backup.spec.claim_name);
    let schedule = schedules.iter().find(|schedule| {
        (schedule.namespace(), schedule.name()) == (backup.namespace(), spec.schedule_name.as_str())
            && schedule.spec.repository_name == spec.repository_name
    });
    let bound = view.bound(&claim);
    let is_wanted = schedule.is_some_and(|it| !it.spec.suspend) && bound.as_ref().is_some_and(|it| !it.opts_out());
    if !spec.schedule_name.is_empty() && !is_wanted && !view.is_partial {
        plan.delete(backup);
        return Err(("NotScheduled", "its schedule no longer backs the claim up".to_owned()));
    }
    let repository = repository?;
    let Some(bound) = bound else {
        let message = format!(
            "the claim {} is missing, is not bound, or has never been used",
            spec.claim_name
        );
        return Err(("ClaimNotReady", message));
    };
    let node = node_for(view, &bound, repository)?;
    let tenant = view.namespaces.get(backup.namespace());
    let work = Work::Backup {
        claim,
        namespace_uid: tenant.map(|tenant| tenant.incarnation.uid.clone()).unwrap_or_default(),
        schedule: schedule.map(|schedule| schedule.name().to_owned()),
        keep: schedule.map(|schedule| schedule.spec.keep).unwrap_or_default(),
    };
    plan.wish(view, Subject::Backup(index), node, repository.name(), work);
    Ok((
        "Queued",
        format!("node {node} is busy with another backup, restore or check"),
    ))
}

fn finish(view: &View, backup: &mut Backup, outcome: Outcome, plan: &mut Plan) {
    let status = &mut backup.status.own;
    let Some(saved) = outcome.backup else {
        status.phase = Phase::Failed;
        let error = outcome.error.unwrap_or_default();
        backup.set_ready(false, "Failed", &error, view.now_ms);
        if let Some(claim) = view.claims.get(&backup.claim(&backup.spec.claim_name)) {
            plan.warn(
                reference(&**claim),
                "BackupFailed",
                format!("Backup {} failed: {error}", backup.name()),
            );
        }
        return;
    };
    status.phase = Phase::Completed;
    (status.size_bytes, status.size) = (Some(saved.bytes), bytes(saved.bytes));
    (status.snapshot_id, status.claim_uid) = (saved.id, saved.source.claim_uid);
    status.repository_id = outcome.repository_id;
    match outcome.warning {
        Some(warning) => backup.set_ready(true, "CompletedWithWarning", &warning, view.now_ms),
        None => backup.set_ready(true, "Completed", "the backup is in the repository", view.now_ms),
    }
}

/// Brings a finished backup in line with the last check of its repository.
fn apply_findings(view: &View, backup: &mut Backup, repositories: &[Repository], plan: &mut Plan) {
    let before = backup.status.own.phase;
    let status = &mut backup.status.own;
    let mut checks = repositories.iter().map(|repository| &repository.status.own);
    let check = checks.find(|check| check.id == status.repository_id && check.findings.is_some());
    let Some((check, findings)) = check.and_then(|check| Some((check, check.findings.as_ref()?))) else {
        return;
    };
    if !matches!(status.phase, Phase::Completed | Phase::Damaged) {
        return;
    }
    if findings.verified.contains(&status.snapshot_id) {
        status.verified_at.clone_from(&check.checked_at);
    }
    if findings.missing.contains(&status.snapshot_id) {
        status.phase = Phase::Lost;
        backup.set_ready(false, "Lost", "the backup is no longer in the repository", view.now_ms);
    } else if findings.damaged.contains(&status.snapshot_id) {
        (status.phase, status.verified_at) = (Phase::Damaged, None);
        backup.set_ready(
            false,
            "Damaged",
            "some of its data is lost, so it cannot be restored",
            view.now_ms,
        );
    } else if status.phase == Phase::Damaged && findings.lists_all_damage() {
        status.phase = Phase::Completed;
        backup.set_ready(
            true,
            "Repaired",
            "a later backup has stored its lost data again",
            view.now_ms,
        );
    }
    let phase = backup.status.own.phase;
    if let Some(claim) = view.claims.get(&backup.claim(&backup.spec.claim_name))
        && phase != before
        && phase != Phase::Completed
    {
        let message = format!("Backup {}: {}", backup.name(), backup.message());
        plan.warn(reference(&**claim), "BackupDamaged", message);
    }
}

fn forget(
    view: &View,
    (index, backup): (usize, &Backup),
    repository: Result<&Repository, Obstacle>,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let status = &backup.status.own;
    if !matches!(status.phase, Phase::Completed | Phase::Damaged) {
        plan.delete(backup);
        return Ok(());
    }
    let repository = repository?;
    if repository.status.own.id != status.repository_id {
        let message = "the BackupRepository now names another repository: delete this object".to_owned();
        return Err(("RepositoryReplaced", message));
    }
    let has_failed = backup
        .ready()
        .is_some_and(|ready| ready.reason == "ForgetFailed" && ready.observed_generation == backup.metadata.generation);
    if has_failed && !has_passed(view, unix_ms(status.ended_at.as_ref()), RETRY_MS) {
        return Ok(());
    }
    let nodes = caretakers(view, repository);
    let node = nodes
        .iter()
        .find(|node| **node == repository.status.own.node)
        .or(nodes.first());
    let node = node.ok_or_else(|| ("NoNode", "no ready node may use the repository".to_owned()))?;
    let work = Work::Forget {
        claim: backup.claim(&backup.spec.claim_name),
        snapshot: status.snapshot_id.clone(),
        allows_last: backup.spec.allow_last,
    };
    plan.wish(view, Subject::Backup(index), node, repository.name(), work);
    Ok(())
}

//! BackupRepositories: their creation, their regular checks and prunes, and their condition.

use std::collections::BTreeMap;

use super::super::ledger::Ledger;
use super::super::objects::{
    Backup, DAY_MS, Phase, Repository, RepositoryStatus, Task, Unavailable, interval_ms, time, unix_ms,
};
use super::{Objects, Plan, RETRY_MS, Subject, View, caretakers, has_passed, may_run, take_ended};
use crate::api;
use crate::task::{Outcome, Work};
use crate::verify::ReadBack;

/// Delay after a prune that failed or found the repository in use.
const PRUNE_RETRY_MS: u64 = 3_600_000;

pub(super) fn plan(view: &View, objects: &mut Objects, plan: &mut Plan) {
    for (index, repository) in objects.repositories.iter_mut().enumerate() {
        let secret = view.secrets.get(repository.name()).cloned().unwrap_or(Ok(0));
        let generation = repository.metadata.generation.unwrap_or_default();
        let version = format!("{generation}/{}", secret.as_ref().unwrap_or(&0));
        finish(view, repository, plan);
        let of_backups = objects.backups.iter().map(|backup| &backup.status.task);
        let of_restores = objects.restores.iter().map(|restore| &restore.status.task);
        for task in of_backups.chain(of_restores).flatten() {
            if let Some(outcome) = task.outcome.as_ref().filter(|_| task.repository == repository.name()) {
                note_availability(view, &mut repository.status.own, &task.node, outcome);
            }
        }
        let mut unavailable = std::mem::take(&mut repository.status.own.unavailable);
        unavailable.retain(|entry| may_run(view, repository, &entry.node));
        repository.status.own.unavailable = unavailable;
        let nodes = caretakers(view, repository);
        let status = &repository.status.own;
        let interval_ms = interval_ms(&repository.spec.check_interval).unwrap_or(DAY_MS);
        let delay_ms = if status.error.is_some() {
            RETRY_MS.min(interval_ms)
        } else {
            interval_ms
        };
        // New credentials or another server are tried at once.
        let is_due =
            status.attempted_with != version || has_passed(view, unix_ms(status.attempted_at.as_ref()), delay_ms);
        // A node that fails may be the one without the share.
        let mut next = nodes.iter().filter(|node| match status.error {
            Some(_) => **node > status.node.as_str(),
            None => **node == status.node,
        });
        let caretaker = next.next().or(nodes.first()).copied();
        let waiting = status
            .unavailable
            .iter()
            .min_by_key(|entry| unix_ms(entry.attempted_at.as_ref()));
        let waiting = waiting.filter(|entry| has_passed(view, unix_ms(entry.attempted_at.as_ref()), RETRY_MS));
        let wish = match (caretaker, waiting) {
            _ if secret.is_err() || repository.status.task.is_some() => None,
            (Some(node), _) if is_due => {
                let work = Work::Check {
                    scope: read_back(view, repository, &objects.backups),
                    version: version.clone(),
                };
                Some((node, work))
            }
            (_, Some(entry)) => Some((entry.node.as_str(), Work::Probe)),
            (Some(node), _) if is_prune_due(view, status) => Some((node, Work::Prune)),
            _ => None,
        };
        if let Some((node, work)) = wish {
            plan.wish(view, Subject::Repository(index), node, repository.name(), work);
        }
        let (reason, message) = match secret {
            Err(error) => ("InvalidSecret", error.to_string()),
            Ok(_) if nodes.is_empty() => ("NoNode", "no ready node matches spec.nodeSelector".to_owned()),
            Ok(_) => condition(status, &version),
        };
        let is_ready = matches!(reason, "Checked" | "PruneFailed");
        repository.set_ready(is_ready, reason, &message, view.now_ms);
    }
}

/// Returns the reason and the message of the condition.
fn condition(status: &RepositoryStatus, version: &str) -> (&'static str, String) {
    let findings = status.findings.as_ref();
    let faults = [
        ("CheckFailed", status.error.clone()),
        ("Unavailable", status.describe_unavailability()),
        ("Damaged", findings.and_then(|findings| findings.damage.clone())),
        (
            "Checking",
            (status.attempted_with != version).then(|| "a member is opening the repository".to_owned()),
        ),
        ("PruneFailed", status.describe_prune_error()),
        ("Checked", findings.and_then(|findings| findings.note.clone())),
    ];
    let found = faults
        .into_iter()
        .find_map(|(reason, message)| Some((reason, message?)));
    found.unwrap_or_else(|| ("Checked", "the latest check found no damage".to_owned()))
}

/// Returns whether the latest attempt of a task's node, or of its check, failed because of the repository.
pub(super) fn has_failed(all: &[Repository], task: &Task) -> bool {
    let repository = all.iter().find(|repository| repository.name() == task.repository);
    repository.is_some_and(|repository| {
        let status = &repository.status.own;
        status.error.is_some() || status.unavailable.iter().any(|entry| entry.node == task.node)
    })
}

fn is_prune_due(view: &View, status: &RepositoryStatus) -> bool {
    // A longer wait means that the clock was set back.
    let waiting = view.now_ms + 1..=view.now_ms + PRUNE_RETRY_MS;
    status.prune_at.is_some() && !waiting.contains(&unix_ms(status.prune_at.as_ref()))
}

/// Records whether a node could use the repository.
fn note_availability(view: &View, status: &mut RepositoryStatus, node: &str, outcome: &Outcome) {
    if outcome.is_unavailable || outcome.error.is_none() {
        status.unavailable.retain(|entry| entry.node != node);
    }
    if outcome.is_unavailable {
        status.unavailable.push(Unavailable {
            node: node.to_owned(),
            error: api::shorten(outcome.error.as_deref().unwrap_or_default()),
            attempted_at: Some(time(view.now_ms)),
        });
    }
}

/// Records the outcome of the repository's own task.
fn finish(view: &View, repository: &mut Repository, plan: &mut Plan) {
    let Some((task, mut outcome)) = take_ended(view, &mut repository.status.task) else {
        return;
    };
    match task.work {
        Work::Check { version, .. } => {
            repository.status.own.attempted_with = version;
            if outcome.findings.is_some() {
                finish_prune(view, repository, outcome.warning.take(), outcome.needs_prune, plan);
            }
            finish_check(view, repository, task.node, outcome, plan);
        }
        Work::Prune => {
            let needs_prune = outcome.needs_prune || outcome.error.is_some();
            finish_prune(view, repository, outcome.error.or(outcome.warning), needs_prune, plan);
        }
        _ => {
            outcome.is_unavailable = outcome.error.is_some();
            note_availability(view, &mut repository.status.own, &task.node, &outcome);
        }
    }
}

fn finish_prune(view: &View, repository: &mut Repository, error: Option<String>, needs_prune: bool, plan: &mut Plan) {
    let status = &mut repository.status.own;
    status.prune_error = error;
    status.prune_at = needs_prune.then(|| time(view.now_ms + PRUNE_RETRY_MS));
    if let Some(message) = status.describe_prune_error() {
        plan.warn(repository.reference(), "PruneFailed", message);
    }
}

fn finish_check(view: &View, repository: &mut Repository, node: String, outcome: Outcome, plan: &mut Plan) {
    let reference = repository.reference();
    let status = &mut repository.status.own;
    status.attempted_at = Some(time(view.now_ms));
    if status.id.is_empty() {
        status.id = outcome.repository_id;
    }
    status.error = match outcome.findings {
        Some(findings) => {
            if let Some(damage) = &findings.damage {
                plan.warn(reference, "BackupDamaged", damage.clone());
            }
            status.checked_at = Some(time(view.now_ms));
            status.findings = Some(findings);
            None
        }
        None => {
            let message = format!("the check on node {node} failed: {}", outcome.error.unwrap_or_default());
            plan.warn(reference, "BackupCheckFailed", message.clone());
            Some(message)
        }
    };
    status.node = node;
}

/// Returns the next check. It rehearses the newest backups of the claims that have waited longest for that.
fn read_back(view: &View, repository: &Repository, backups: &[Backup]) -> ReadBack {
    let mut claims = BTreeMap::<_, (u64, u64, &str)>::new();
    for backup in backups {
        let status = &backup.status.own;
        let name = backup.claim(&backup.spec.claim_name);
        if status.phase != Phase::Completed || status.repository_id != repository.status.own.id {
            continue;
        }
        let (verified_ms, newest_ms, id) = claims.entry(name).or_default();
        *verified_ms = unix_ms(status.verified_at.as_ref()).max(*verified_ms);
        let started_ms = unix_ms(status.started_at.as_ref());
        if started_ms >= *newest_ms {
            (*newest_ms, *id) = (started_ms, status.snapshot_id.as_str());
        }
    }
    // Retention may have deleted the Backup that was verified.
    let candidates = claims.into_iter().map(|(name, (verified_ms, _, id))| {
        let remembered = view.bound(&name).and_then(|bound| Ledger::of(bound.volume)?.verified);
        (remembered.map_or(0, |it| it.time_ms).max(verified_ms), id.to_owned())
    });
    let done = repository
        .status
        .own
        .findings
        .as_ref()
        .map_or(0, |findings| findings.part);
    ReadBack::after(done, repository.spec.check_parts, candidates.collect())
}

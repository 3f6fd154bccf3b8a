//! BackupRepositories: their creation, their regular checks, and their condition.

use std::collections::BTreeMap;

use super::super::ledger::Ledger;
use super::super::objects::{Backup, DAY_MS, Phase, Repository, interval_ms, time, unix_ms};
use super::{Objects, Plan, RETRY_MS, Subject, View, caretakers, has_passed, take_ended};
use crate::task::Work;
use crate::verify::ReadBack;

pub(super) fn plan(view: &View, objects: &mut Objects, plan: &mut Plan) {
    for (index, repository) in objects.repositories.iter_mut().enumerate() {
        let secret = view.secrets.get(repository.name()).cloned().unwrap_or(Ok(0));
        let generation = repository.metadata.generation.unwrap_or_default();
        let version = format!("{generation}/{}", secret.as_ref().unwrap_or(&0));
        finish(view, repository, plan);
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
        if let Some(node) = next.next().or(nodes.first())
            && is_due
            && secret.is_ok()
            && repository.status.task.is_none()
        {
            let work = Work::Check {
                scope: read_back(view, repository, &objects.backups),
                version: version.clone(),
            };
            plan.wish(view, Subject::Repository(index), node, repository.name(), work);
        }
        let damage = status.findings.as_ref().and_then(|findings| findings.damage.clone());
        let (reason, message) = match (secret, status.error.clone(), damage) {
            (Err(message), ..) => ("InvalidSecret", message),
            _ if nodes.is_empty() => ("NoNode", "no ready node matches spec.nodeSelector".to_owned()),
            (_, Some(error), _) => ("CheckFailed", error),
            (_, _, Some(damage)) => ("Damaged", damage),
            _ if status.attempted_with != version => ("Checking", "a member is opening the repository".to_owned()),
            _ => {
                let note = status.findings.as_ref().and_then(|findings| findings.note.clone());
                (
                    "Checked",
                    note.unwrap_or_else(|| "the latest check found no damage".to_owned()),
                )
            }
        };
        repository.set_ready(reason == "Checked", reason, &message, view.now_ms);
    }
}

/// Records the outcome of a check.
fn finish(view: &View, repository: &mut Repository, plan: &mut Plan) {
    let Some((task, outcome)) = take_ended(view, &mut repository.status.task) else {
        return;
    };
    let (reference, status) = (repository.reference(), &mut repository.status.own);
    if let Work::Check { version, .. } = task.work {
        status.attempted_with = version;
    }
    status.attempted_at = Some(time(view.now_ms));
    status.error = match outcome.findings {
        Some(findings) => {
            if status.id.is_empty() {
                status.id = outcome.repository_id;
            }
            if let Some(damage) = &findings.damage {
                plan.warn(reference, "BackupDamaged", damage.clone());
            }
            (status.checked_at, status.findings) = (Some(time(view.now_ms)), Some(findings));
            None
        }
        None => {
            let message = format!(
                "the check on node {} failed: {}",
                task.node,
                outcome.error.unwrap_or_default()
            );
            plan.warn(reference, "BackupCheckFailed", message.clone());
            Some(message)
        }
    };
    status.node = task.node;
}

/// Returns the next check. It rehearses the newest backups of the claims that have waited longest for that.
fn read_back(view: &View, repository: &Repository, backups: &[Backup]) -> ReadBack {
    let mut claims = BTreeMap::<_, (u64, u64, &str)>::new();
    for backup in backups {
        let (status, name) = (&backup.status.own, backup.claim(&backup.spec.claim_name));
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

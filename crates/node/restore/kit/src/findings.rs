//! The findings that show a restore's progress and its end. They are a pure function of its replicated state.

use engenho_import_plan::RESUME_HINT;
use foundation::finding::Finding;
use foundation::human::{bytes, duration, rfc3339};

use crate::plan;
use crate::record::{Amount, Part, Record, State, Subject, TakeOver};

/// Time for which the end of a restore is shown.
const SHOWN_MS: u64 = 86_400_000;
/// Maximum number of parts, and of Jobs, that are named.
const NAMED_MAX: usize = 10;
const TAKE_OVER: &str = "run `engenho backup now --take-over`";

/// The facts besides the replicated state.
pub(crate) struct Surroundings {
    pub now_ms: u64,
    /// The time between two scheduled backups.
    pub interval_ms: Option<u64>,
    /// The keys of the record's Jobs and CronJobs that are still suspended.
    pub held: Vec<String>,
}

fn time(unix_ms: u64) -> String {
    rfc3339(unix_ms / 1000 * 1000)
}

pub(crate) fn findings(record: &Record, parts: &[Part], around: &Surroundings) -> Vec<Finding> {
    let is_recent = record
        .finished_ms
        .is_none_or(|at_ms| around.now_ms.saturating_sub(at_ms) < SHOWN_MS);
    let mut found = Vec::new();
    if is_recent {
        found.extend(progress(record, parts));
        found.extend(parts.iter().filter_map(|part| of_part(part, record)).take(NAMED_MAX));
    }
    found.extend(jobs(&around.held));
    found.extend(repository(record, around));
    found
}

fn progress(record: &Record, parts: &[Part]) -> Option<Finding> {
    let (total, left) = (record.total, Amount::of(parts));
    let done = format!(
        "{} of {} claims and {} of {} images ({} of {})",
        total.claims.saturating_sub(left.claims),
        total.claims,
        total.images.saturating_sub(left.images),
        total.images,
        bytes(total.bytes.saturating_sub(left.bytes)),
        bytes(total.bytes)
    );
    let point = time(record.point_ms);
    let finding = match record.finished_ms {
        Some(at_ms) => {
            let took = duration(at_ms.saturating_sub(record.started_ms));
            let message = format!("the recovery point of {point} was restored in {took}, with {done}");
            Finding::notice("RestoreFinished", message, "")
        }
        // The findings of the parts say what is left.
        None if !parts.iter().any(Part::is_active) && parts.iter().any(|part| part.state != State::Skipped) => {
            return None;
        }
        None => {
            let running = parts.iter().filter_map(|part| match &part.state {
                State::Running(node) => Some(format!("; {} is being written on {node}", part.title().1)),
                _ => None,
            });
            let running = String::from_iter(running.take(NAMED_MAX));
            let message = format!("the recovery point of {point} is being restored, and has {done}{running}");
            Finding::notice("RestoreRunning", message, "")
        }
    };
    Some(finding.about_cluster())
}

fn of_part(part: &Part, record: &Record) -> Option<Finding> {
    let (kind, name) = part.title();
    let by_hand = match &part.subject {
        Subject::Claim { backup, .. } => format!("`engenho volume restore {name} --backup {backup:.8}`"),
        Subject::Image(_) => "`engenho image import`".to_owned(),
    };
    let finding = match &part.state {
        State::Queued | State::Running(_) => return None,
        State::Waiting(machine) => Finding::warning(
            "RestoreWaiting",
            format!("{kind} {name} is not restored yet, because it needs {machine}"),
            format!("join such a machine, and run {by_hand} there unless it becomes a voter or a standby"),
        ),
        State::Failed(error) => Finding::warning(
            "RestoreFailed",
            format!("failed to restore {kind} {name} ({error})"),
            match part.is_image() {
                true => format!("fix the cause, and it is tried again; or use {by_hand}"),
                false => format!(
                    "fix the cause or join another machine, and it is tried again; or choose another backup with \
                     `engenho volume restore {name}`, or delete the claim"
                ),
            },
        ),
        State::Skipped => Finding::warning(
            "RestoreSkipped",
            format!(
                "claim {name} keeps the data that it still had, which may be newer than the recovery point of {}",
                time(record.point_ms)
            ),
            format!("to replace that data, stop its pods and run {by_hand} with --yes"),
        ),
    };
    Some(finding.about(kind, &name))
}

fn jobs(held: &[String]) -> Option<Finding> {
    let title = |key: &String| {
        let mut segments = key.rsplit('/');
        let (name, namespace, plural) = (segments.next()?, segments.next()?, segments.next()?);
        Some(format!("{}/{name} in {namespace}", plural.trim_end_matches('s')))
    };
    let mut names = Vec::from_iter(held.iter().filter_map(title).take(NAMED_MAX)).join(", ");
    if held.len() > NAMED_MAX {
        names += &format!(" and {} more", held.len() - NAMED_MAX);
    }
    let message = format!("the restore has suspended {names}");
    let remedy = format!(
        "{RESUME_HINT}; to keep one suspended, remove its annotation {}",
        engenho_import_plan::SUSPENDED_BY_RESTORE
    );
    (!held.is_empty()).then(|| Finding::warning("RestoreJobsHeld", message, remedy).about_cluster())
}

fn repository(record: &Record, around: &Surroundings) -> Option<Finding> {
    let last = time(record.last_write_ms);
    let paused = format!("backups are paused, because the original cluster wrote to their repository at {last}");
    let finding = match (record.take_over, plan::take_over_ms(record, around.interval_ms)) {
        (TakeOver::Settled, _) => return None,
        (TakeOver::OriginalRuns, _) => Finding::warning(
            "RestoreBackupsPaused",
            format!("{paused}, after the restore began"),
            format!("set `backup` to another destination, or shut the original down for good and {TAKE_OVER}"),
        ),
        (TakeOver::Waiting, Some(due_ms)) => Finding::notice(
            "RestoreBackupsPaused",
            format!(
                "{paused} and may still run; they go on after {} if it writes nothing more",
                time(due_ms)
            ),
            format!("if it is gone for good, {TAKE_OVER} to go on now"),
        ),
        (TakeOver::Waiting, None) => Finding::warning(
            "RestoreBackupsPaused",
            format!("{paused} and may still run"),
            format!("if it is gone for good, {TAKE_OVER}"),
        ),
    };
    Some(finding.about_cluster())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pending::tests::pending;

    fn shown(states: &[State], finished_ms: Option<u64>, now_ms: u64) -> Vec<Finding> {
        let all = plan::parts(&pending().point);
        let record = Record {
            total: Amount::of(&all),
            finished_ms,
            take_over: TakeOver::Settled,
            ..Record::default()
        };
        let left = all.into_iter().zip(states).map(|(part, state)| Part {
            state: state.clone(),
            ..part
        });
        let around = Surroundings {
            now_ms,
            interval_ms: None,
            held: Vec::new(),
        };
        findings(&record, &Vec::from_iter(left), &around)
    }

    #[test]
    fn restore_is_shown_as_running_then_stuck_or_finished_for_a_day() {
        let failed = State::Failed("no space".into());
        for (states, finished_ms, now_ms, expected) in [
            (
                vec![failed.clone(), State::Queued],
                None,
                0,
                "RestoreRunning RestoreFailed",
            ),
            (vec![failed], None, 2 * SHOWN_MS, "RestoreFailed"),
            (vec![], None, 0, "RestoreRunning"),
            (vec![State::Skipped], Some(1), 2, "RestoreFinished RestoreSkipped"),
            (vec![State::Skipped], Some(1), 1 + SHOWN_MS, ""),
        ] {
            let codes = Vec::from_iter(shown(&states, finished_ms, now_ms).into_iter().map(|found| found.code));
            assert_eq!(codes.join(" "), expected);
        }
        let message = &shown(&[State::Running("m2".into())], None, 0)[0].message;
        assert!(
            message.contains("0 of 1 claims and 1 of 1 images") && message.ends_with("on m2"),
            "{message}"
        );
    }

    #[test]
    fn held_job_is_named_as_kubectl_takes_it() {
        let finding = jobs(&[engenho_apimachinery::storage_key::object(
            "batch",
            "cronjobs",
            Some("shop"),
            "mail",
        )]);
        assert!(finding.unwrap().message.ends_with("cronjob/mail in shop"));
    }
}

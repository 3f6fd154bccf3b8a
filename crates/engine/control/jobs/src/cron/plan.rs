//! The next step of a CronJob reconcile, computed from its existing Jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{controller_reference, reference, times};
use foundation::ordered::Order;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::strtime;
use k8s_openapi::jiff::tz::TimeZone;

use super::schedule::{Schedule, zone};
use crate::events::PlannedEvent;

/// Annotation with a Job's scheduled time.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Number of missed start times above which a warning Event is recorded.
const MISSED_MAX: i64 = 100;
/// Margin added to the requeue delay, to allow for clock skew.
const SCHEDULE_DELAY_MS: u64 = 100;
/// A time that is further ahead is from a clock that was wrong. It exceeds the skew that members tolerate.
const SKEW_MS_MAX: u64 = 6 * 60_000;
/// Time for which a run stays due while the last one is dated in the future.
const CATCH_UP_S: i64 = 60;

/// Inputs of [`plan`].
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// The CronJob.
    pub cron: &'a CronJob,
    /// The Jobs that the CronJob controls.
    pub jobs: &'a [Arc<Job>],
    /// UIDs of the Jobs deleted earlier in this reconcile.
    pub deleted: &'a BTreeSet<String>,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// One step of a reconcile. Every step except `Idle` is followed by planning again.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// Delete these Jobs: they exceed the history limits, or `concurrencyPolicy: Replace` replaces them.
    Delete(Vec<Arc<Job>>),
    /// Create a Job. If its name is taken by another owner's Job, requeue after this many milliseconds.
    Create(Box<Job>, Option<u64>),
    /// Update the status.
    Write(CronJobStatus),
    /// Nothing to do. Requeue after this many milliseconds if there is a next scheduled time.
    Idle(Option<u64>),
}

/// Returns the terminal condition of a Job: `Complete` or `Failed`.
fn outcome(job: &Job) -> Option<&str> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let last = conditions.find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True");
    last.map(|condition| condition.type_.as_str())
}

fn uid(job: &Job) -> &str {
    job.metadata.uid.as_deref().unwrap_or_default()
}

fn name(job: &Job) -> &str {
    job.metadata.name.as_deref().unwrap_or_default()
}

fn is_deleted(job: &Job) -> bool {
    job.metadata.deletion_timestamp.is_some()
}

fn is_ahead(time: &Time, now: u64) -> bool {
    times::unix_ms(time) > now.saturating_add(SKEW_MS_MAX)
}

/// Returns the next step and the Events to record.
pub(crate) fn plan(view: View<'_>) -> (Step, Vec<PlannedEvent>) {
    let mut events = Vec::new();
    let spec = &view.cron.spec;
    let old = view.cron.status.clone().unwrap_or_default();
    let mut status = old.clone();
    status.last_successful_time.take_if(|time| is_ahead(time, view.now));
    let due = match view.cron.metadata.deletion_timestamp {
        None => due(view, spec, &mut events),
        Some(_) => Due::Never,
    };
    let mut wait = None;
    let mut started = None;
    if let Due::At { next, scheduled } = &due {
        wait = next.map(|next| {
            milliseconds(next)
                .saturating_add(SCHEDULE_DELAY_MS)
                .saturating_sub(view.now)
                .max(1)
        });
        // The Job may have been created just before a crash, and be missing only from the status.
        started = scheduled
            .as_ref()
            .and_then(|at| view.jobs.iter().find(|job| name(job) == at.name));
    }
    list_active(view, started, &mut status, &mut events);
    if let (
        Some(job),
        Due::At {
            scheduled: Some(at), ..
        },
    ) = (started, &due)
    {
        let active = status.active.get_or_insert_default();
        if !active.iter().any(|active| active.uid.as_deref() == Some(uid(job))) {
            active.push(reference(&**job));
        }
        status.last_schedule_time = Some(times::typed(milliseconds(at.time)));
    }
    if normal(&status) != normal(&old) {
        return (Step::Write(status), events);
    }
    // Delete only after the status is up to date. A deleted Job whose time was never recorded would be created again.
    let surplus = surplus(spec, view.jobs, view.now);
    if !surplus.is_empty() {
        return (Step::Delete(surplus), events);
    }
    let Due::At {
        scheduled: Some(at), ..
    } = due
    else {
        return (Step::Idle(wait), events);
    };
    let active = status.active.unwrap_or_default();
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            events.push(PlannedEvent::normal("JobAlreadyActive", message));
            return (Step::Idle(wait), events);
        }
        Some("Replace") if !active.is_empty() => {
            let is_active = |job: &&Arc<Job>| active.iter().any(|active| active.uid.as_deref() == Some(uid(job)));
            return (
                Step::Delete(view.jobs.iter().filter(is_active).cloned().collect()),
                events,
            );
        }
        _ => {}
    }
    (Step::Create(Box::new(job(view.cron, spec, &at)), wait), events)
}

/// Returns the oldest finished Jobs that exceed the history limits. Those from the future count as the oldest.
fn surplus(spec: &CronJobSpec, jobs: &[Arc<Job>], now: u64) -> Vec<Arc<Job>> {
    let limits = [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ];
    let mut surplus = Vec::new();
    for (wanted, limit) in limits {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            continue;
        };
        let mut over: Vec<&Arc<Job>> = jobs
            .iter()
            .filter(|job| outcome(job) == Some(wanted) && !is_deleted(job))
            .collect();
        let began = |job: &Job| {
            job.status
                .as_ref()
                .and_then(|status| status.start_time.as_ref())
                .map(|time| (!is_ahead(time, now), times::unix_ms(time)))
        };
        over.order_by_key(|job| (Reverse(began(job).is_some()), began(job), name(job)));
        surplus.extend(
            over.iter()
                .take(over.len().saturating_sub(limit))
                .map(|job| Arc::clone(job)),
        );
    }
    surplus
}

/// Updates `status.active` and `status.lastSuccessfulTime` from the existing Jobs.
fn list_active(view: View<'_>, started: Option<&Arc<Job>>, status: &mut CronJobStatus, events: &mut Vec<PlannedEvent>) {
    let known: BTreeMap<&str, &Arc<Job>> = view.jobs.iter().map(|job| (uid(job), job)).collect();
    let replaces = view.cron.spec.concurrency_policy.as_deref() == Some("Replace");
    let mut active = status.active.take().unwrap_or_default();
    let is_listed = |active: &[ObjectReference], job: &Job| active.iter().any(|a| a.uid.as_deref() == Some(uid(job)));
    for job in view.jobs {
        let is_new = started.is_some_and(|started| uid(started) == uid(job));
        if outcome(job).is_none() && !is_listed(&active, job) && !is_new && !is_deleted(job) {
            let message = format!("Saw a job that the controller did not create or forgot: {}", name(job));
            events.push(PlannedEvent::warning("UnexpectedJob", message));
        }
        if outcome(job) == Some("Complete") {
            let ended = job.status.as_ref().and_then(|status| status.completion_time.clone());
            let ended = ended.filter(|time| !is_ahead(time, view.now));
            status.last_successful_time = status.last_successful_time.take().max(ended);
        }
    }
    active.retain(|listed| match known.get(listed.uid.as_deref().unwrap_or_default()) {
        Some(job) => match outcome(job) {
            Some(outcome) => {
                let message = format!("Saw completed job: {}, status: {outcome}", name(job));
                events.push(PlannedEvent::normal("SawCompletedJob", message));
                false
            }
            None => !(replaces && is_deleted(job)),
        },
        None if listed.uid.as_ref().is_some_and(|uid| view.deleted.contains(uid)) => false,
        None => {
            let name = listed.name.as_deref().unwrap_or_default();
            events.push(PlannedEvent::normal(
                "MissingJob",
                format!("Active job went missing: {name}"),
            ));
            false
        }
    });
    status.active = Some(active).filter(|active| !active.is_empty());
}

/// A scheduled time for which a Job is due.
struct Scheduled {
    /// Seconds since the Unix epoch.
    time: i64,
    /// Name of the Job.
    name: String,
}

enum Due {
    /// No Job is due until the CronJob changes.
    Never,
    At {
        /// The next scheduled time in Unix seconds.
        next: Option<i64>,
        /// The most recent unmet scheduled time, unless its starting deadline has passed.
        scheduled: Option<Scheduled>,
    },
}

fn due(view: View<'_>, spec: &CronJobSpec, events: &mut Vec<PlannedEvent>) -> Due {
    let zone_name = spec.time_zone.as_deref().unwrap_or_default();
    let Some(zone) = zone(zone_name) else {
        let message = format!("invalid timeZone: {zone_name:?}: unknown time zone {zone_name}");
        events.push(PlannedEvent::warning("UnknownTimeZone", message));
        return Due::Never;
    };
    if spec.suspend == Some(true) {
        return Due::Never;
    }
    if spec.schedule.contains("TZ") {
        let message = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            spec.schedule
        );
        events.push(PlannedEvent::warning("UnsupportedSchedule", message));
    }
    let schedule = match Schedule::parse(&spec.schedule, zone) {
        Ok(schedule) => schedule,
        Err(error) => {
            let message = format!("unparseable schedule: {:?} : {error}", spec.schedule);
            events.push(PlannedEvent::warning("UnparseableSchedule", message));
            return Due::Never;
        }
    };
    let now = i64::try_from(view.now / 1000).unwrap_or(i64::MAX);
    let seconds = |time: &Time| time.0.as_second();
    let created = view.cron.metadata.creation_timestamp.as_ref().map_or(now, seconds);
    let last = view
        .cron
        .status
        .as_ref()
        .and_then(|status| status.last_schedule_time.as_ref())
        .map(seconds);
    let begin = match last.unwrap_or(created) {
        // Upstream would start no Job until the clock has reached that time again. The status keeps it until the next
        // run, because the present clock may be the wrong one, and its correction would then repeat a run.
        begin if milliseconds(begin) > view.now.saturating_add(SKEW_MS_MAX) => now - CATCH_UP_S,
        begin => begin,
    };
    let Some(recent) = latest(&schedule, begin, now) else {
        let message = format!(
            "invalid schedule: {} : no scheduled time within five years",
            spec.schedule
        );
        events.push(PlannedEvent::warning("InvalidSchedule", message));
        return Due::Never;
    };
    let deadline = spec.starting_deadline_seconds;
    let missed = match deadline
        .map(|deadline| now.saturating_sub(deadline))
        .filter(|horizon| *horizon > begin)
    {
        Some(horizon) => latest(&schedule, horizon, now).map_or(0, |since| since.missed),
        None => recent.missed,
    };
    if missed > MISSED_MAX {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        events.push(PlannedEvent::warning("TooManyMissedTimes", message));
    }
    let next = schedule.next(recent.time.unwrap_or(begin));
    let is_late = |time: i64| deadline.is_some_and(|deadline| milliseconds(time.saturating_add(deadline)) < view.now);
    let time = recent.time;
    if let Some(time) = time.filter(|time| is_late(*time)) {
        let at = format_time(time, &TimeZone::UTC, "%a, %d %b %Y %H:%M:%S %z");
        events.push(PlannedEvent::warning(
            "MissSchedule",
            format!("Missed scheduled time to start a job: {at}"),
        ));
    }
    let scheduled = time.filter(|time| !is_late(*time)).map(|time| Scheduled {
        time,
        name: format!(
            "{}-{}",
            view.cron.metadata.name.as_deref().unwrap_or_default(),
            time / 60
        ),
    });
    Due::At { next, scheduled }
}

struct Latest {
    /// The most recent scheduled time that has passed, if any.
    time: Option<i64>,
    /// Approximate number of scheduled times that have passed.
    missed: i64,
}

/// Finds the most recent scheduled time after `begin` and up to `now`. Returns `None` if the schedule never fires.
fn latest(schedule: &Schedule, begin: i64, now: i64) -> Option<Latest> {
    let first = schedule.next(begin)?;
    if first > now {
        return Some(Latest { time: None, missed: 0 });
    }
    let second = schedule.next(first)?;
    if second > now {
        return Some(Latest {
            time: Some(first),
            missed: 1,
        });
    }
    // Any number of times may lie between `begin` and `now`. Skip all but the last few, in whole intervals.
    let interval = second - first;
    let missed = (now - first) / interval + 1;
    let mut latest = first;
    let mut from = first + (missed - 2).max(0) * interval;
    // With irregular intervals the skip may overshoot the last time, so back up.
    let mut back = interval;
    while schedule.next(from).is_none_or(|next| next > now) && from > first {
        from = from.saturating_sub(back).max(first);
        back = back.saturating_mul(2);
    }
    while let Some(next) = schedule.next(from).filter(|next| *next <= now) {
        (latest, from) = (next, next);
    }
    Some(Latest {
        time: Some(latest),
        missed,
    })
}

fn milliseconds(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

fn format_time(seconds: i64, zone: &TimeZone, format: &str) -> String {
    let at = Timestamp::from_second(seconds).map(|at| at.to_zoned(zone.clone()));
    at.ok()
        .and_then(|at| strtime::format(format, &at).ok())
        .unwrap_or_default()
}

/// Builds the Job for a scheduled time.
fn job(cron: &CronJob, spec: &CronJobSpec, at: &Scheduled) -> Job {
    let template = spec.job_template.clone();
    let given = template.metadata.unwrap_or_default();
    let zone = spec.time_zone.as_deref().and_then(zone).unwrap_or(TimeZone::UTC);
    let format = if zone == TimeZone::UTC {
        "%Y-%m-%dT%H:%M:%SZ"
    } else {
        "%Y-%m-%dT%H:%M:%S%:z"
    };
    let mut annotations = given.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED.to_owned(), format_time(at.time, &zone, format));
    Job {
        metadata: ObjectMeta {
            name: Some(at.name.clone()),
            namespace: cron.metadata.namespace.clone(),
            labels: given.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(cron)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

fn normal(status: &CronJobStatus) -> CronJobStatus {
    let mut normal = status.clone();
    normal.active = normal.active.filter(|active| !active.is_empty());
    normal
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

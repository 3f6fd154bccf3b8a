//! The next step for a HelmChart while none of its pods runs.

use std::time::Duration;

use engenho_apimachinery::json::{items, text};
use engenho_apiserver::object;
use engenho_controller_runtime::times;
use foundation::Backoff;
use serde_json::Value;

use crate::api::Chart;
use crate::job;

const RETRIES_DEFAULT: u64 = 20;
const RETRY_DELAY_MIN: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Also installs.
    Upgrade,
    Reinstall,
    Uninstall,
}

impl Action {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Upgrade => "upgrade",
            Self::Reinstall => "reinstall",
            Self::Uninstall => "uninstall",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Run {
        action: Action,
        retry: u32,
        is_interrupted: bool,
    },
    /// The Job has failed. The next one starts after this delay, if at all.
    Failed(Option<Duration>),
    /// The release has failed, and the policy is `abort`.
    Aborted,
    /// Someone else's Helm may be at work for this long.
    Pending(Duration),
}

/// A chart whose release differs from its inputs. Missing objects are null.
pub(crate) struct Facts<'a> {
    pub chart: Chart<'a>,
    pub policy: &'a str,
    pub job: &'a Value,
    /// True if the Job had the present inputs and image.
    pub is_job_current: bool,
    /// Helm's latest record.
    pub release: &'a Value,
    pub now_ms: u64,
}

/// Returns a Job's condition if it is true.
pub(crate) fn condition<'a>(job: &'a Value, name: &str) -> Option<&'a Value> {
    items(&job["status"]["conditions"])
        .iter()
        .find(|condition| condition["type"] == name && condition["status"] == "True")
}

pub(crate) fn retry_of(job: &Value) -> u32 {
    object::annotation(job, job::RETRY)
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}

pub(crate) fn next(facts: &Facts<'_>) -> Step {
    let Facts {
        chart, job, release, ..
    } = *facts;
    let time = |text: &str| times::parse(text).unwrap_or(0);
    let left = |since_ms: u64, wait: Duration| {
        let passed = Duration::from_millis(facts.now_ms.abs_diff(since_ms));
        Some(wait.saturating_sub(passed)).filter(|left| !left.is_zero())
    };
    let failed_ms = condition(job, "Failed").map(|failed| time(text(&failed["lastTransitionTime"])));
    let state = object::label(release, "status").unwrap_or("deployed");
    let (is_deleted, is_interrupted) = (
        object::is_terminating(chart.0),
        state.starts_with("pending-") || state == "uninstalling",
    );
    if !is_deleted && facts.policy == "abort" && (is_interrupted || state == "failed") {
        return Step::Aborted;
    }
    let mut retry = 0;
    if let Some(failed_ms) = failed_ms.filter(|_| facts.is_job_current) {
        retry = retry_of(job).saturating_add(1);
        if u64::from(retry) > chart.spec()["backOffLimit"].as_u64().unwrap_or(RETRIES_DEFAULT) {
            return Step::Failed(None);
        }
        if let Some(wait) = left(failed_ms, Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX).delay(retry)) {
            return Step::Failed(Some(wait));
        }
    }
    if is_deleted {
        return Step::Run {
            action: Action::Uninstall,
            retry,
            is_interrupted: false,
        };
    }
    let modified_s = object::label(release, "modifiedAt").and_then(|seconds| seconds.parse::<u64>().ok());
    let began_ms = time(object::creation_timestamp(release)).max(modified_s.unwrap_or(0).saturating_mul(1000));
    let is_ours = failed_ms.is_some_and(|end| (time(object::creation_timestamp(job))..=end).contains(&began_ms));
    if is_interrupted
        && !is_ours
        && let Some(wait) = left(began_ms, Duration::from_secs(chart.deadline_s()))
    {
        return Step::Pending(wait);
    }
    // An interruption says nothing about the chart, so it never leads to an uninstall.
    let action = match (facts.policy, state) {
        ("reinstall", "failed") if !crate::release::was_interrupted(release) => Action::Reinstall,
        _ => Action::Upgrade,
    };
    Step::Run {
        action,
        retry,
        is_interrupted,
    }
}

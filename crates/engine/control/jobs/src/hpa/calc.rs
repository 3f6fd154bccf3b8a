//! How many replicas a metric asks for.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::quantity::Quantity;
use engenho_controller_runtime::times;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerBehavior;
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::pods;

/// A value this close to its target is as good as at it.
const TOLERANCE: f64 = 0.1;
/// For so long after its start the CPU use of a Pod is that of starting.
const CPU_START_MS: u64 = 300_000;
/// A Pod that became unready so soon after its start was never ready.
const FIRST_READY_MS: u64 = 30_000;

/// What a Pod used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Used {
    /// Thousandths of the metric's unit.
    pub milli: i64,
    /// When it was measured, milliseconds since the Unix epoch.
    pub at: u64,
    /// Over which time before, milliseconds.
    pub window_ms: u64,
}

/// Values by the name of the Pod.
pub(crate) type ByPod = BTreeMap<String, Used>;

/// How far a value may be from its target, as a part of it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Tolerance {
    down: f64,
    up: f64,
}

impl Tolerance {
    pub fn of(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Self {
        let given = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
            let amount = Quantity::parse(&rules?.tolerance.as_ref()?.0).ok()?;
            Some(amount.milli_value() as f64 / 1000.0)
        };
        Self {
            down: given(behavior.and_then(|behavior| behavior.scale_down.as_ref())).unwrap_or(TOLERANCE),
            up: given(behavior.and_then(|behavior| behavior.scale_up.as_ref())).unwrap_or(TOLERANCE),
        }
    }

    fn covers(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// Why no number follows from a metric.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CalcError {
    #[error("no pods returned by selector while calculating replica count")]
    Pods,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    Ready,
    #[error("no metrics returned matched known pods")]
    Known,
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    Request {
        resource: String,
        container: String,
        pod: String,
    },
    #[error("missing pod-level request for {resource} in Pod {pod}")]
    PodRequest { resource: String, pod: String },
    #[error("container {container} not found in Pod {pod}")]
    Container { container: String, pod: String },
}

/// What is looked at.
#[derive(Clone, Copy)]
pub(crate) struct Scene<'a> {
    /// The Pods that are scaled.
    pub pods: &'a [Arc<Pod>],
    /// Replicas that are wanted now.
    pub current: i32,
    pub tolerance: Tolerance,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// What is aimed at for each Pod.
pub(crate) enum Aim<'a> {
    /// Percent of what Pods request of a resource.
    Share {
        percent: i32,
        requests: &'a BTreeMap<String, i64>,
    },
    /// Thousandths of the metric's unit.
    Average(i64),
}

/// What a metric comes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Found {
    pub replicas: i32,
    /// Percent of what is requested, if that is aimed at.
    pub percent: Option<i32>,
    /// Average for each Pod, thousandths of the metric's unit.
    pub average_milli: i64,
}

/// The value's ratio to its aim, percent if that is aimed at, and average.
fn ratio(used: &ByPod, aim: &Aim<'_>) -> Result<(f64, Option<i32>, i64), CalcError> {
    match aim {
        Aim::Average(target) => {
            let total: i128 = used.values().map(|used| i128::from(used.milli)).sum();
            let average = bounded(total / i128::try_from(used.len().max(1)).unwrap_or(1));
            Ok((average as f64 / *target as f64, None, average))
        }
        Aim::Share { percent, requests } => {
            let known = used
                .iter()
                .filter_map(|(pod, used)| Some((used.milli, requests.get(pod)?)));
            let (mut total, mut requested, mut count) = (0_i128, 0_i128, 0_i128);
            for (milli, request) in known {
                total += i128::from(milli);
                requested += i128::from(*request);
                count += 1;
            }
            if requested == 0 {
                return Err(CalcError::Known);
            }
            let share = i32::try_from(total * 100 / requested).unwrap_or(i32::MAX);
            Ok((
                f64::from(share) / f64::from(*percent),
                Some(share),
                bounded(total / count),
            ))
        }
    }
}

fn bounded(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

/// The number of replicas for a metric that each Pod has. `is_cpu` leaves out Pods that are only starting.
pub(crate) fn by_pods(scene: Scene<'_>, mut used: ByPod, aim: &Aim<'_>, is_cpu: bool) -> Result<Found, CalcError> {
    if scene.pods.is_empty() {
        return Err(CalcError::Pods);
    }
    let (mut ready, mut unready, mut missing) = (0, Vec::new(), Vec::new());
    for pod in scene.pods {
        let name = pods::name(pod);
        if pods::is_deleted(pod) || pods::phase(pod) == "Failed" {
            used.remove(name);
        } else if pods::phase(pod) == "Pending" {
            used.remove(name);
            unready.push(name);
        } else if let Some(value) = used.get(name) {
            if is_cpu && is_starting(pod, *value, scene.now) {
                used.remove(name);
                unready.push(name);
            } else {
                ready += 1;
            }
        } else {
            missing.push(name);
        }
    }
    if used.is_empty() {
        return Err(CalcError::Ready);
    }
    let (usage, percent, average_milli) = ratio(&used, aim)?;
    let found = |replicas| {
        Ok(Found {
            replicas,
            percent,
            average_milli,
        })
    };
    let counts_unready = !unready.is_empty() && usage > 1.0;
    if !counts_unready && missing.is_empty() {
        let is_fine = scene.tolerance.covers(usage);
        return found(if is_fine {
            scene.current
        } else {
            (usage * f64::from(ready)).ceil() as i32
        });
    }
    // What isn't known is taken to be such that less changes.
    let mut guess = |name: &str, milli: i64| {
        let used_then = Used {
            milli,
            at: 0,
            window_ms: 0,
        };
        used.insert(name.to_owned(), used_then);
    };
    for name in &missing {
        if usage < 1.0 {
            guess(
                name,
                match aim {
                    Aim::Average(target) => *target,
                    Aim::Share { percent, requests } => {
                        let request = i128::from(requests.get(*name).copied().unwrap_or(0));
                        bounded(request * i128::from(*percent.max(&100)) / 100)
                    }
                },
            );
        } else if usage > 1.0 {
            guess(name, 0);
        }
    }
    if counts_unready {
        for name in &unready {
            guess(name, 0);
        }
    }
    let (new_usage, ..) = ratio(&used, aim)?;
    let turns = (usage < 1.0 && new_usage > 1.0) || (usage > 1.0 && new_usage < 1.0);
    if scene.tolerance.covers(new_usage) || turns {
        return found(scene.current);
    }
    let replicas = (new_usage * used.len() as f64).ceil() as i32;
    let is_wrong_way = (new_usage < 1.0 && replicas > scene.current) || (new_usage > 1.0 && replicas < scene.current);
    found(if is_wrong_way { scene.current } else { replicas })
}

/// Whether the CPU that a Pod used says nothing about its work yet.
fn is_starting(pod: &Pod, used: Used, now: u64) -> bool {
    let started = pod
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref())
        .map(times::unix_ms);
    let (Some(ready), Some(started)) = (pods::condition(pod, "Ready"), started) else {
        return true;
    };
    let changed = ready.last_transition_time.as_ref().map_or(0, times::unix_ms);
    let is_unready = ready.status == "False";
    if started + CPU_START_MS > now {
        is_unready || used.at < changed.saturating_add(used.window_ms)
    } else {
        is_unready && started + FIRST_READY_MS > changed
    }
}

/// The number of replicas for one value that all of them bring about together.
pub(crate) fn by_value(scene: Scene<'_>, milli: i64, target_milli: i64) -> Result<i32, CalcError> {
    let usage = milli as f64 / target_milli as f64;
    if scene.current == 0 {
        return Ok(usage.ceil() as i32);
    }
    if scene.tolerance.covers(usage) {
        return Ok(scene.current);
    }
    if scene.pods.is_empty() {
        return Err(CalcError::Pods);
    }
    let is_ready = |pod: &&Arc<Pod>| pods::phase(pod) == "Running" && pods::is_ready(pod);
    let ready = scene.pods.iter().filter(is_ready).count();
    Ok((usage * ready as f64).ceil() as i32)
}

/// The number of replicas for one value of which each takes its part, and the part that each has of `replicas` now.
pub(crate) fn by_average(tolerance: Tolerance, replicas: i32, milli: i64, target_milli: i64) -> (i32, i64) {
    let usage = milli as f64 / (target_milli as f64 * f64::from(replicas));
    let wanted = if tolerance.covers(usage) {
        replicas
    } else {
        (milli as f64 / target_milli as f64).ceil() as i32
    };
    (wanted, (milli as f64 / f64::from(replicas)).ceil() as i64)
}

/// What each Pod requests of a resource, thousandths, for one of its containers or all.
pub(crate) fn requests(
    all: &[Arc<Pod>],
    resource: &str,
    container: Option<&str>,
) -> Result<BTreeMap<String, i64>, CalcError> {
    let requests = all
        .iter()
        .map(|pod| Ok((pods::name(pod).to_owned(), request(pod, resource, container)?)));
    requests.collect()
}

fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i64, CalcError> {
    let Some(spec) = &pod.spec else { return Ok(0) };
    let milli = |amounts: &BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>| {
        amounts
            .get(resource)
            .and_then(|amount| Quantity::parse(&amount.0).ok())
            .map(Quantity::milli_value)
    };
    let whole = spec
        .resources
        .as_ref()
        .and_then(|resources| resources.requests.as_ref());
    if let Some(whole) = whole.filter(|whole| container.is_none() && !whole.is_empty()) {
        return milli(whole).ok_or_else(|| CalcError::PodRequest {
            resource: resource.to_owned(),
            pod: pods::name(pod).to_owned(),
        });
    }
    // Those that prepare the Pod are over, but for the ones that stay.
    let stays = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten().filter(stays));
    let mut meant = containers
        .filter(|one| container.is_none_or(|name| name == one.name))
        .peekable();
    if let (Some(name), None) = (container, meant.peek()) {
        return Err(CalcError::Container {
            container: name.to_owned(),
            pod: pods::name(pod).to_owned(),
        });
    }
    meant.try_fold(0_i64, |sum, one| {
        let requested = one
            .resources
            .as_ref()
            .and_then(|resources| milli(resources.requests.as_ref()?));
        let requested = requested.ok_or_else(|| CalcError::Request {
            resource: resource.to_owned(),
            container: one.name.clone(),
            pod: pods::name(pod).to_owned(),
        })?;
        Ok(sum.saturating_add(requested))
    })
}

#[cfg(test)]
#[path = "calc_tests.rs"]
mod tests;

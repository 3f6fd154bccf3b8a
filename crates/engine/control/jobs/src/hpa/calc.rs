//! HPA replica calculator: the replica count that one metric recommends.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::quantity::Quantity;
use engenho_controller_runtime::times;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerBehavior;
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::pods;

/// Default tolerance: no scaling while the ratio of value to target is this close to 1.
const TOLERANCE: f64 = 0.1;
/// CPU initialization period, during which a Pod's CPU usage may be startup load.
const CPU_INITIALIZATION_MS: u64 = 300_000;
/// Initial readiness delay. A Pod that became unready this soon after starting counts as never ready.
const INITIAL_READINESS_DELAY_MS: u64 = 30_000;

/// One metric sample of a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PodMetric {
    /// Value in milli-units.
    pub milli: i64,
    /// Time of the sample in Unix milliseconds.
    pub at: u64,
    /// Length of the sampling window in milliseconds.
    pub window_ms: u64,
}

/// Samples by Pod name.
pub(crate) type ByPod = BTreeMap<String, PodMetric>;

/// Relative deviation from the target that causes no scaling, in each direction.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Tolerance {
    down: f64,
    up: f64,
}

impl Tolerance {
    pub(crate) fn of(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Self {
        let given = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
            let amount = Quantity::parse(&rules?.tolerance.as_ref()?.0).ok()?;
            Some(amount.approximate())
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

/// Error of the replica calculation, with upstream's messages.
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

/// Inputs common to all metric types.
#[derive(Clone, Copy)]
pub(crate) struct CalcInput<'a> {
    /// The target's Pods.
    pub pods: &'a [Arc<Pod>],
    /// The target's `spec.replicas`.
    pub current: i32,
    pub tolerance: Tolerance,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// Per-Pod target of a metric.
pub(crate) enum Target<'a> {
    /// Percentage of the Pods' resource requests.
    Utilization {
        percent: i32,
        requests: &'a BTreeMap<String, i64>,
    },
    /// Value in milli-units.
    Average(i64),
}

/// Result of the calculation for one metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Calculation {
    pub replicas: i32,
    /// Current utilization in percent of requests, for a utilization target.
    pub percent: Option<i32>,
    /// Current average per Pod in milli-units.
    pub average_milli: i64,
}

/// Returns the usage ratio, the utilization (for a utilization target) and the average value.
fn ratio(used: &ByPod, target_spec: &Target<'_>) -> Result<(f64, Option<i32>, i64), CalcError> {
    match target_spec {
        Target::Average(target) => {
            let total: i128 = used.values().map(|used| i128::from(used.milli)).sum();
            let average = bounded(total / i128::try_from(used.len().max(1)).unwrap_or(1));
            Ok((average as f64 / *target as f64, None, average))
        }
        Target::Utilization { percent, requests } => {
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

/// Calculates replicas for a per-Pod metric. With `is_cpu`, Pods that are still initializing count as unready.
pub(crate) fn by_pods(
    calc_input: CalcInput<'_>,
    mut used: ByPod,
    target_spec: &Target<'_>,
    is_cpu: bool,
) -> Result<Calculation, CalcError> {
    if calc_input.pods.is_empty() {
        return Err(CalcError::Pods);
    }
    let (mut ready, mut unready, mut missing) = (0, Vec::new(), Vec::new());
    for pod in calc_input.pods {
        let name = pods::name(pod);
        if pods::is_deleted(pod) || pods::phase(pod) == "Failed" {
            used.remove(name);
        } else if pods::phase(pod) == "Pending" {
            used.remove(name);
            unready.push(name);
        } else if let Some(value) = used.get(name) {
            if is_cpu && is_starting(pod, *value, calc_input.now) {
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
    let (usage, percent, average_milli) = ratio(&used, target_spec)?;
    let found = |replicas| {
        Ok(Calculation {
            replicas,
            percent,
            average_milli,
        })
    };
    let counts_unready = !unready.is_empty() && usage > 1.0;
    if !counts_unready && missing.is_empty() {
        let is_fine = calc_input.tolerance.covers(usage);
        return found(if is_fine {
            calc_input.current
        } else {
            (usage * f64::from(ready)).ceil() as i32
        });
    }
    // Fill in missing samples conservatively, so that they dampen scaling.
    let mut guess = |name: &str, milli: i64| {
        let used_then = PodMetric {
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
                match target_spec {
                    Target::Average(target) => *target,
                    Target::Utilization { percent, requests } => {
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
    let (new_usage, ..) = ratio(&used, target_spec)?;
    let reverses = (usage < 1.0 && new_usage > 1.0) || (usage > 1.0 && new_usage < 1.0);
    if calc_input.tolerance.covers(new_usage) || reverses {
        return found(calc_input.current);
    }
    let replicas = (new_usage * used.len() as f64).ceil() as i32;
    let is_wrong_way =
        (new_usage < 1.0 && replicas > calc_input.current) || (new_usage > 1.0 && replicas < calc_input.current);
    found(if is_wrong_way { calc_input.current } else { replicas })
}

/// Returns whether a Pod's CPU sample should be ignored because the Pod is still initializing.
fn is_starting(pod: &Pod, used: PodMetric, now: u64) -> bool {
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
    if started + CPU_INITIALIZATION_MS > now {
        is_unready || used.at < changed.saturating_add(used.window_ms)
    } else {
        is_unready && started + INITIAL_READINESS_DELAY_MS > changed
    }
}

/// Calculates replicas for an object or external metric with a `Value` target.
pub(crate) fn by_value(calc_input: CalcInput<'_>, milli: i64, target_milli: i64) -> Result<i32, CalcError> {
    let usage = milli as f64 / target_milli as f64;
    if calc_input.current == 0 {
        return Ok(usage.ceil() as i32);
    }
    if calc_input.tolerance.covers(usage) {
        return Ok(calc_input.current);
    }
    if calc_input.pods.is_empty() {
        return Err(CalcError::Pods);
    }
    let is_ready = |pod: &&Arc<Pod>| pods::phase(pod) == "Running" && pods::is_ready(pod);
    let ready = calc_input.pods.iter().filter(is_ready).count();
    Ok((usage * ready as f64).ceil() as i32)
}

/// Calculates replicas for an object or external metric with an `AverageValue` target. Also returns the current average
/// over `replicas`.
pub(crate) fn by_average(tolerance: Tolerance, replicas: i32, milli: i64, target_milli: i64) -> (i32, i64) {
    let usage = milli as f64 / (target_milli as f64 * f64::from(replicas));
    let wanted = if tolerance.covers(usage) {
        replicas
    } else {
        (milli as f64 / target_milli as f64).ceil() as i32
    };
    (wanted, (milli as f64 / f64::from(replicas.max(1))).ceil() as i64)
}

/// Returns each Pod's request for a resource in milli-units, for one container or for all.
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
    // Of the init containers, only sidecars count.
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

//! HPA scaling decision and status conditions, computed from metric samples.

use std::sync::Arc;

use engenho_controller_runtime::times;
use engenho_features::{Feature, Features};
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;

use super::behavior::{Bounds, History};
use super::proposal::{Sample, propose};
use crate::events::PlannedEvent;

/// The condition that tells a target that the HPA scaled to zero from one that a user stopped.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Inputs of [`decide`].
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub autoscaler: &'a HorizontalPodAutoscaler,
    /// The target's `spec.replicas`.
    pub current: i32,
    /// The target's `status.replicas`.
    pub existing: i32,
    /// The target's Pods.
    pub pods: &'a [Arc<Pod>],
    pub features: Features,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// Result of fetching the metrics.
pub(crate) enum Input {
    /// No metrics were fetched, because the replica count is outside the HPA's bounds.
    Unneeded,
    /// The target's Pods could not be selected: Event reason, condition reason, and message.
    Unselectable(&'static str, &'static str, String),
    /// One sample or error for each metric in the spec, in order.
    Samples(Vec<Result<Sample, String>>),
}

/// Result of [`decide`].
#[derive(Debug, PartialEq)]
pub(crate) struct Decision {
    /// The new status, before any rescale is applied.
    pub status: HorizontalPodAutoscalerStatus,
    pub events: Vec<PlannedEvent>,
    /// The new replica count and the reason for it.
    pub rescale: Option<(i32, String)>,
}

fn min(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

/// Returns whether `current` is within the HPA's bounds and scaling is enabled, so that metrics decide.
pub(crate) fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, current: i32, features: Features) -> bool {
    let spec = &autoscaler.spec;
    (min(spec)..=spec.max_replicas).contains(&current) && !is_stopped(autoscaler, current, features)
}

fn is_scaled_to_zero(status: &HorizontalPodAutoscalerStatus) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|condition| condition.type_ == SCALED_TO_ZERO && condition.status == "True")
}

/// Returns whether someone else scaled the target to zero, which disables scaling.
fn is_stopped(autoscaler: &HorizontalPodAutoscaler, current: i32, features: Features) -> bool {
    let is_own = features.enabled(Feature::HPAScaleToZero) && autoscaler.status.as_ref().is_some_and(is_scaled_to_zero);
    current == 0 && !is_own
}

/// Records whether the HPA has scaled its target to zero. Without the feature, removes the condition.
pub(crate) fn set_scaled_to_zero(
    status: &mut HorizontalPodAutoscalerStatus,
    is_zero: bool,
    features: Features,
    now: u64,
) {
    if !features.enabled(Feature::HPAScaleToZero) {
        if let Some(conditions) = &mut status.conditions {
            conditions.retain(|condition| condition.type_ != SCALED_TO_ZERO);
        }
        return;
    }
    let reason_message = if is_zero {
        ("ScaledToZero", "the HPA controller scaled the workload to zero")
    } else {
        (
            "NotScaledToZero",
            "the HPA controller did not scale the workload to zero",
        )
    };
    set(status, SCALED_TO_ZERO, is_zero, reason_message, now);
}

/// Returns the stored status, as the start of the next one.
fn observed(autoscaler: &HorizontalPodAutoscaler, features: Features) -> HorizontalPodAutoscalerStatus {
    let mut status = autoscaler.status.clone().unwrap_or_default();
    if features.enabled(Feature::HPAGeneration) {
        status.observed_generation = autoscaler.metadata.generation;
    }
    status
}

/// Sets a condition. `lastTransitionTime` changes only when the status does.
pub(crate) fn set(
    status: &mut HorizontalPodAutoscalerStatus,
    name: &str,
    is_true: bool,
    (reason, message): (&str, &str),
    now: u64,
) {
    let state = if is_true { "True" } else { "False" };
    let conditions = status.conditions.get_or_insert_default();
    let at = conditions
        .iter()
        .position(|condition| condition.type_ == name)
        .unwrap_or_else(|| {
            conditions.push(HorizontalPodAutoscalerCondition {
                type_: name.to_owned(),
                ..HorizontalPodAutoscalerCondition::default()
            });
            conditions.len() - 1
        });
    let condition = &mut conditions[at];
    if condition.status != state {
        condition.last_transition_time = Some(times::typed(now));
    }
    condition.status = state.to_owned();
    condition.reason = Some(reason.to_owned());
    condition.message = Some(message.to_owned());
}

/// Computes the status, the Events and any rescale.
pub(crate) fn decide(view: View<'_>, input: Input, history: &mut History) -> Decision {
    let spec = &view.autoscaler.spec;
    let mut status = observed(view.autoscaler, view.features);
    let reason_message = (
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    );
    set(&mut status, "AbleToScale", true, reason_message, view.now);
    status.current_replicas = Some(view.current);
    status.current_metrics = None;
    // Left true, the condition would undo a user's later scale to zero.
    if is_scaled_to_zero(&status) && (view.current != 0 || !view.features.enabled(Feature::HPAScaleToZero)) {
        set_scaled_to_zero(&mut status, false, view.features, view.now);
    }
    history.begin(view.current, view.now);
    let (min, max) = (min(spec), spec.max_replicas);
    let mut decision = Decision {
        status,
        events: Vec::new(),
        rescale: None,
    };
    if is_stopped(view.autoscaler, view.current, view.features) {
        let reason_message = (
            "ScalingDisabled",
            "scaling is disabled since the replica count of the target is zero",
        );
        set(&mut decision.status, "ScalingActive", false, reason_message, view.now);
        decision.status.desired_replicas = 0;
    } else if view.current > max {
        decision.rescale = Some((max, "Current number of replicas above Spec.MaxReplicas".into()));
    } else if view.current < min {
        decision.rescale = Some((min, "Current number of replicas below Spec.MinReplicas".into()));
    } else {
        by_metrics(view, spec, input, history, &mut decision);
    }
    decision
}

fn by_metrics(
    view: View<'_>,
    spec: &HorizontalPodAutoscalerSpec,
    input: Input,
    history: &mut History,
    decision: &mut Decision,
) {
    let Some((wanted, metric)) = highest(view, spec, input, decision) else {
        return;
    };
    let bounds = Bounds {
        min: min(spec),
        max: spec.max_replicas,
        behavior: spec.behavior.as_ref(),
    };
    let limited = history.limit(view.current, wanted, bounds, view.now);
    set(&mut decision.status, "AbleToScale", true, limited.stable, view.now);
    set(
        &mut decision.status,
        "ScalingLimited",
        limited.is_limited,
        limited.limit,
        view.now,
    );
    decision.status.desired_replicas = view.current;
    if limited.replicas != view.current {
        let reason = if wanted > view.current {
            format!("{metric} above target")
        } else {
            "All metrics below target".into()
        };
        decision.rescale = Some((limited.replicas, reason));
    }
}

/// Returns the highest recommendation and the name of its metric. Never scales down if any metric failed.
fn highest(
    view: View<'_>,
    spec: &HorizontalPodAutoscalerSpec,
    input: Input,
    decision: &mut Decision,
) -> Option<(i32, String)> {
    let samples = match input {
        Input::Unneeded => return None,
        Input::Unselectable(event, reason, message) => {
            decision.events.push(PlannedEvent::warning(event, &message));
            decision
                .events
                .push(PlannedEvent::warning("FailedComputeMetricsReplicas", &message));
            set(
                &mut decision.status,
                "ScalingActive",
                false,
                (reason, &message),
                view.now,
            );
            return None;
        }
        Input::Samples(samples) => samples,
    };
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    let (mut highest, mut statuses, mut refusals) = (None, Vec::new(), Vec::new());
    for (metric, sample) in metrics.iter().zip(samples) {
        match propose(view, spec, metric, sample) {
            Ok(proposal) => {
                statuses.push(proposal.status);
                if highest
                    .as_ref()
                    .is_none_or(|(replicas, _)| proposal.replicas > *replicas)
                {
                    highest = Some((proposal.replicas, proposal.metric));
                }
            }
            Err(refusal) => {
                // Keep a placeholder, because clients match metric statuses by position.
                statuses.push(MetricStatus::default());
                decision
                    .events
                    .push(PlannedEvent::warning(refusal.reason, &refusal.why));
                refusals.push(refusal);
            }
        }
    }
    decision.status.current_metrics = Some(statuses).filter(|statuses| !statuses.is_empty());
    let is_down = highest.as_ref().is_none_or(|(replicas, _)| *replicas < view.current);
    if let Some(first) = refusals.first().filter(|_| is_down) {
        let message = format!("the HPA was unable to compute the replica count: {}", first.why);
        set(
            &mut decision.status,
            "ScalingActive",
            false,
            (first.reason, &message),
            view.now,
        );
        let (invalid, of) = (refusals.len(), metrics.len());
        let message = format!(
            "invalid metrics ({invalid} invalid out of {of}), first error is: {}: {}",
            first.what, first.why
        );
        decision
            .events
            .push(PlannedEvent::warning("FailedComputeMetricsReplicas", message));
        return None;
    }
    let (_, metric) = highest.as_ref()?;
    let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
    set(
        &mut decision.status,
        "ScalingActive",
        true,
        ("ValidMetricFound", &message),
        view.now,
    );
    highest
}

/// Returns the status for a failure to read the target's Scale.
pub(crate) fn unreachable(
    autoscaler: &HorizontalPodAutoscaler,
    why: &str,
    features: Features,
    now: u64,
) -> HorizontalPodAutoscalerStatus {
    let mut status = observed(autoscaler, features);
    let message = format!("the HPA controller was unable to get the target's current scale: {why}");
    set(&mut status, "AbleToScale", false, ("FailedGetScale", &message), now);
    status
}

/// Updates the status after a rescale succeeded or failed.
pub(crate) fn rescaled(status: &mut HorizontalPodAutoscalerStatus, to: i32, refused: Option<&str>, now: u64) {
    match refused {
        None => {
            let message = format!("the HPA controller was able to update the target scale to {to}");
            set(status, "AbleToScale", true, ("SucceededRescale", &message), now);
            status.desired_replicas = to;
            status.last_scale_time = Some(times::typed(now));
        }
        Some(why) => {
            let message = format!("the HPA controller was unable to update the target scale: {why}");
            set(status, "AbleToScale", false, ("FailedUpdateScale", &message), now);
        }
    }
}

/// Compares two statuses, treating zero and empty values as absent.
pub(crate) fn is_same(one: &HorizontalPodAutoscalerStatus, other: Option<&HorizontalPodAutoscalerStatus>) -> bool {
    let normal = |status: &HorizontalPodAutoscalerStatus| {
        let mut normal = status.clone();
        normal.current_replicas = normal.current_replicas.filter(|replicas| *replicas != 0);
        normal.current_metrics = normal.current_metrics.filter(|metrics| !metrics.is_empty());
        normal
    };
    normal(one) == other.map(normal).unwrap_or_default()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;

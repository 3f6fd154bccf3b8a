//! Table tests of HPA decisions.

use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use super::super::calc::PodMetric;
use super::*;

const NOW: u64 = 1_000_000_000;

fn pods(count: usize) -> Vec<Arc<Pod>> {
    let pod = |at: usize| {
        json!({
            "metadata": {"name": format!("p{at}")},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "100m"}}}]},
            "status": {"phase": "Running", "startTime": "1970-01-01T00:00:00Z", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:05Z"}]},
        })
    };
    (0..count)
        .map(|at| Arc::new(serde_json::from_value(pod(at)).unwrap()))
        .collect()
}

/// Builds a sample in which every Pod has the same value.
fn each(count: usize, milli: i64) -> Result<Sample, String> {
    let used = PodMetric {
        milli,
        at: NOW,
        window_ms: 30_000,
    };
    Ok(Sample::Pods((0..count).map(|at| (format!("p{at}"), used)).collect()))
}

fn look(metrics: Value, current: i32, samples: Vec<Result<Sample, String>>) -> Decision {
    let autoscaler = json!({
        "metadata": {"name": "h", "namespace": "ns"},
        "spec": {"minReplicas": 2, "maxReplicas": 8, "scaleTargetRef": {"kind": "Deployment", "name": "d"}, "metrics": metrics},
    });
    let autoscaler = serde_json::from_value(autoscaler).unwrap();
    let pods = pods(usize::try_from(current).unwrap());
    let view = View {
        autoscaler: &autoscaler,
        current,
        existing: current,
        pods: &pods,
        features: Features::V1_34,
        now: NOW,
    };
    decide(view, Input::Samples(samples), &mut History::default())
}

fn reasons(status: &HorizontalPodAutoscalerStatus) -> String {
    let conditions = status.conditions.iter().flatten();
    let reason_message =
        conditions.map(|c| format!("{}={}:{}", c.type_, c.status, c.reason.as_deref().unwrap_or_default()));
    reason_message.collect::<Vec<_>>().join(" ")
}

#[test]
fn metrics_decide_within_bounds() {
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
    let queue = json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}}});
    let lost = || Err::<Sample, String>("gone".into());
    let fine = "AbleToScale=True:ReadyForNewScale";
    let table: [(Value, i32, Vec<Result<Sample, String>>, Option<i32>, String); 9] = [
        (json!([cpu]), 3, vec![each(3, 50)], None, format!("{fine} ScalingActive=True:ValidMetricFound ScalingLimited=False:DesiredWithinRange")),
        (json!([cpu]), 3, vec![each(3, 100)], Some(6), format!("{fine} ScalingActive=True:ValidMetricFound ScalingLimited=False:DesiredWithinRange")),
        (json!([cpu]), 5, vec![each(5, 200)], Some(8), format!("{fine} ScalingActive=True:ValidMetricFound ScalingLimited=True:TooManyReplicas")),
        // Scaling down waits for the stabilization window.
        (json!([cpu]), 4, vec![each(4, 10)], None, "AbleToScale=True:ScaleDownStabilized ScalingActive=True:ValidMetricFound ScalingLimited=False:DesiredWithinRange".into()),
        (json!([cpu, queue]), 3, vec![each(3, 50), Ok(Sample::One(50_000))], Some(5), format!("{fine} ScalingActive=True:ValidMetricFound ScalingLimited=False:DesiredWithinRange")),
        // With a failed metric, scaling up is allowed but scaling down is not.
        (json!([cpu, queue]), 3, vec![lost(), Ok(Sample::One(50_000))], Some(5), format!("{fine} ScalingActive=True:ValidMetricFound ScalingLimited=False:DesiredWithinRange")),
        (json!([cpu, queue]), 3, vec![lost(), Ok(Sample::One(10_000))], None, "AbleToScale=True:SucceededGetScale ScalingActive=False:FailedGetResourceMetric".into()),
        (json!([cpu]), 1, vec![], Some(2), "AbleToScale=True:SucceededGetScale".into()),
        (json!([cpu]), 0, vec![], None, "AbleToScale=True:SucceededGetScale ScalingActive=False:ScalingDisabled".into()),
    ];
    for (metrics, current, samples, expected, reason_message) in table {
        let decision = look(metrics.clone(), current, samples.clone());
        let rescale = decision.rescale.as_ref().map(|(to, _)| *to);
        assert_eq!(
            (rescale, reasons(&decision.status)),
            (expected, reason_message),
            "{metrics} {current} {samples:?}"
        );
    }
}

#[test]
fn failure_messages_match_upstream() {
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
    let why = "unable to fetch metrics from resource metrics API: the server could not find the requested resource";
    let decision = look(json!([cpu]), 3, vec![Err(why.into())]);
    let reason_message: Vec<&str> = decision.events.iter().map(|note| note.message.as_str()).collect();
    let first = format!("failed to get cpu utilization: unable to get metrics for resource cpu: {why}");
    let all = format!(
        "invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {first}"
    );
    assert_eq!(reason_message, [first.as_str(), all.as_str()]);
}

#[test]
fn status_reports_current_metrics_and_rescales() {
    let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "100Mi"}}});
    let decision = look(json!([memory]), 2, vec![each(2, (50 << 20) * 1000)]);
    let metrics = serde_json::to_value(&decision.status.current_metrics).unwrap();
    assert_eq!(
        metrics,
        json!([{"type": "Resource", "resource": {"name": "memory", "current": {"averageValue": "52428800"}}}])
    );
    let mut status = decision.status;
    rescaled(&mut status, 4, None, NOW);
    assert_eq!(
        (status.desired_replicas, status.last_scale_time.clone()),
        (4, Some(times::typed(NOW)))
    );
    rescaled(&mut status, 5, Some("no"), NOW);
    assert_eq!(status.desired_replicas, 4);
}

#[test]
fn configured_tolerance_applies_from_1_36_and_is_not_rounded() {
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let autoscaler = json!({"metadata": {"name": "h"}, "spec": {
        "maxReplicas": 8, "scaleTargetRef": {"kind": "Deployment", "name": "d"},
        "behavior": {"scaleUp": {"tolerance": "500u"}},
        "metrics": [{"type": "External", "external": {"metric": {"name": "queue"}, "target": target}}],
    }});
    let autoscaler: HorizontalPodAutoscaler = serde_json::from_value(autoscaler).unwrap();
    let metric = &autoscaler.spec.metrics.as_ref().unwrap()[0];
    for (kubernetes, expected) in [(KubernetesVersion::V1_34, 1), (KubernetesVersion::V1_36, 2)] {
        let view = View {
            autoscaler: &autoscaler,
            current: 1,
            existing: 1,
            pods: &[],
            features: Features::for_version(kubernetes),
            now: NOW,
        };
        let proposal = propose(view, &autoscaler.spec, metric, Ok(Sample::One(10_008)));
        assert_eq!(proposal.ok().map(|proposal| proposal.replicas), Some(expected));
    }
}

#[test]
fn only_a_target_that_the_hpa_scaled_to_zero_is_scaled_from_zero() {
    let off = Features::for_version(KubernetesVersion::V1_36);
    let on = off.with(Feature::HPAScaleToZero, true);
    // Features, minReplicas, the condition, replicas, the metric; then the rescale and the condition.
    let table = [
        (on, 0, "True", 0, 25_000, Some(3), true),
        (on, 0, "True", 0, 0, None, true),
        (on, 2, "True", 0, 0, Some(2), true),
        (on, 0, "False", 0, 25_000, None, false),
        (on, 0, "True", 1, 10_000, None, false),
        (off, 0, "True", 0, 25_000, None, false),
    ];
    for (features, min, condition, current, milli, rescale, is_marked) in table {
        let target = json!({"type": "AverageValue", "averageValue": "10"});
        let autoscaler = json!({
            "metadata": {"name": "h"},
            "spec": {
                "minReplicas": min, "maxReplicas": 8, "scaleTargetRef": {"kind": "Deployment", "name": "d"},
                "metrics": [{"type": "External", "external": {"metric": {"name": "queue"}, "target": target}}],
            },
            "status": {"desiredReplicas": 0, "conditions": [{"type": SCALED_TO_ZERO, "status": condition}]},
        });
        let autoscaler = serde_json::from_value(autoscaler).unwrap();
        let view = View {
            autoscaler: &autoscaler,
            current,
            existing: current,
            pods: &[],
            features,
            now: NOW,
        };
        let input = if needs_metrics(&autoscaler, current, features) {
            Input::Samples(vec![Ok(Sample::One(milli))])
        } else {
            Input::Unneeded
        };
        let decision = decide(view, input, &mut History::default());
        let found = (decision.rescale.map(|(to, _)| to), is_scaled_to_zero(&decision.status));
        assert_eq!(found, (rescale, is_marked), "{min} {condition} {current} {milli}");
    }
}

//! Table tests of the replica calculator.

use serde_json::json;

use super::*;

const NOW: u64 = 1_000_000_000;

/// Builds a Pod from `name [flags]`. Flags: `pending`, `unready`, `starting`, `!` (terminating).
fn pod(text: &str) -> Arc<Pod> {
    let (name, flags) = text.split_once(' ').unwrap_or((text, ""));
    let time = |ago_s: u64| times::text(NOW - ago_s * 1000);
    let (started, changed) = if flags.contains("starting") {
        (60, 30)
    } else {
        (9000, 8995)
    };
    let mut pod = json!({
        "metadata": {"name": name},
        "spec": {"containers": [
            {"name": "main", "resources": {"requests": {"cpu": "1", "memory": "100Mi"}}},
            {"name": "side", "resources": {"requests": {"cpu": "500m"}}},
        ]},
        "status": {
            "phase": if flags.contains("pending") { "Pending" } else { "Running" },
            "startTime": time(started),
            "conditions": [{"type": "Ready", "lastTransitionTime": time(changed),
                "status": if flags.contains("unready") { "False" } else { "True" }}],
        },
    });
    if flags.contains('!') {
        pod["metadata"]["deletionTimestamp"] = time(1).into();
    }
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn used(values: &[(&str, i64)]) -> ByPod {
    let used = |milli: i64| PodMetric {
        milli,
        at: NOW - 10_000,
        window_ms: 30_000,
    };
    values
        .iter()
        .map(|(name, milli)| ((*name).to_owned(), used(*milli)))
        .collect()
}

fn calc_input(pods: &[Arc<Pod>], current: i32) -> CalcInput<'_> {
    CalcInput {
        pods,
        current,
        tolerance: Tolerance::of(None),
        now: NOW,
    }
}

#[test]
fn cpu_utilization_determines_replicas() {
    // Each Pod requests 1000m in `main`. The target is 50%.
    let table: [(&[&str], &[(&str, i64)], Result<i32, CalcError>); 11] = [
        (&["a", "b"], &[("a", 500), ("b", 500)], Ok(2)),
        (&["a", "b"], &[("a", 540), ("b", 540)], Ok(2)),
        (&["a", "b"], &[("a", 900), ("b", 700)], Ok(4)),
        (&["a", "b"], &[("a", 100), ("b", 100)], Ok(1)),
        // A Pod without a sample counts as idle when scaling up, and as busy when scaling down.
        (&["a", "b"], &[("a", 1000)], Ok(2)),
        (&["a", "b"], &[("a", 1500)], Ok(3)),
        (&["a", "b"], &[("a", 100)], Ok(2)),
        (&["a", "b pending"], &[("a", 1500)], Ok(3)),
        (&["a", "b unready starting"], &[("a", 500), ("b", 2000)], Ok(2)),
        (&["a !"], &[("a", 500)], Err(CalcError::Ready)),
        (&[], &[("a", 500)], Err(CalcError::Pods)),
    ];
    for (pods, values, expected) in table {
        let pods: Vec<Arc<Pod>> = pods.iter().map(|text| pod(text)).collect();
        let requests = requests(&pods, "cpu", Some("main")).unwrap();
        let target_spec = Target::Utilization {
            percent: 50,
            requests: &requests,
        };
        let found = by_pods(calc_input(&pods, 2), used(values), &target_spec, true).map(|found| found.replicas);
        assert_eq!(found, expected, "{values:?}");
    }
}

#[test]
fn average_and_value_targets_determine_replicas() {
    let pods = [pod("a"), pod("b"), pod("c unready")];
    let found = by_pods(
        calc_input(&pods, 3),
        used(&[("a", 300), ("b", 300), ("c", 300)]),
        &Target::Average(100),
        false,
    )
    .unwrap();
    assert_eq!((found.replicas, found.average_milli, found.percent), (9, 300, None));
    assert_eq!(by_value(calc_input(&pods, 3), 3000, 1000), Ok(6));
    assert_eq!(by_value(calc_input(&pods, 3), 1050, 1000), Ok(3));
    assert_eq!(by_value(calc_input(&[], 0), 2500, 1000), Ok(3));
    assert_eq!(by_average(Tolerance::of(None), 3, 10_000, 1000), (10, 3334));
    assert_eq!(by_average(Tolerance::of(None), 3, 3100, 1000), (3, 1034));
}

#[test]
fn requests_are_summed_over_containers() {
    let pods = [pod("a")];
    let of = |resource: &str, container: Option<&str>| requests(&pods, resource, container).map(|all| all["a"]);
    assert_eq!(of("cpu", None), Ok(1500));
    assert_eq!(of("cpu", Some("side")), Ok(500));
    assert_eq!(of("memory", Some("main")), Ok((100 << 20) * 1000));
    assert!(matches!(of("memory", None), Err(CalcError::Request { .. })));
    assert!(matches!(of("cpu", Some("none")), Err(CalcError::Container { .. })));
}

#[test]
fn configured_tolerance_overrides_the_default() {
    let behavior = serde_json::from_value(json!({"scaleUp": {"tolerance": "500m"}})).unwrap();
    let tolerance = Tolerance::of(Some(&behavior));
    assert!(tolerance.covers(1.4) && !tolerance.covers(0.8));
}

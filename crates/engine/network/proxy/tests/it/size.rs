//! Scale measurements for large clusters. Run with `--ignored --nocapture`.

use std::time::{Duration, Instant};

use foundation::Wait;
use serde_json::{Value, json};

use crate::it::testbed::{Running, Testbed, pod, slice};

const SERVICES: usize = 2000;
const PODS: usize = 10_000;

fn many(number: usize, last: u8) -> [Value; 2] {
    let name = format!("s{number}");
    let service = json!({"kind": "Service", "metadata": {"namespace": "default", "name": name}, "spec": {
        "clusterIPs": [format!("10.96.{}.{}", 1 + number / 250, 1 + number % 250)], "ports": [{"name": "tcp", "port": 80}]}});
    let endpoints = [
        ("one", "10.1.1.1"),
        ("one", "10.1.1.2"),
        ("two", &*format!("10.1.2.{last}")),
    ];
    [service, slice(&name, &endpoints)]
}

fn wait(what: &str, one: &Running, mut done: impl FnMut(&engenho_proxy::ProxyStats) -> bool) {
    let start = Instant::now();
    let attempt = || {
        let stats = one.proxy.stats();
        if done(&stats) {
            Ok(())
        } else {
            Err(format!("{stats:?}"))
        }
    };
    let waiting = Wait::new(what, Duration::from_secs(60)).every(Duration::from_millis(1));
    waiting.block_until(attempt).unwrap();
    println!("{what}: {:?}, {:?}", start.elapsed(), one.proxy.stats());
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Prints the cost of the initial sync of 2,000 Services with 3 endpoints each, and of one change.
#[test]
#[ignore = "a measurement"]
fn two_thousand_services() {
    let Some(testbed) = Testbed::new() else { return };
    testbed.api.put_all((0..SERVICES).flat_map(|number| many(number, 1)));
    let before = resident_kib();
    let one = testbed.start("one");
    wait("all Services", &one, |stats| stats.service_table.transactions == 1);
    println!("memory, including the fake API server: {} KiB", resident_kib() - before);
    let first = one.proxy.stats().service_table.last;
    for round in 2..7 {
        testbed.api.put_all([many(7, round).into_iter().next_back().unwrap()]);
        wait("one change", &one, |stats| {
            stats.service_table.transactions >= u64::from(round)
        });
    }
    let one_change = one.proxy.stats().service_table.last;
    one.stop();
    let start = Instant::now();
    let one = testbed.start("one");
    wait("taken over", &one, |stats| stats.services == SERVICES);
    println!(
        "first {first:?}, one change {one_change:?}, taken over in {:?}",
        start.elapsed()
    );
    assert!(first < Duration::from_secs(1) && one_change < Duration::from_millis(50));
}

/// Prints the cost of NetworkPolicies in a cluster of 10,000 pods that one policy selects.
#[test]
#[ignore = "a measurement"]
fn ten_thousand_pods() {
    let Some(testbed) = Testbed::new() else { return };
    let many = |number: usize| {
        let mut pod = pod(
            &format!("pod-{number}"),
            "two",
            &format!("{}.{}", 3 + number / 250, number % 250),
        );
        pod["metadata"]["labels"] = json!({"app": format!("app-{}", number / 10), "pod-template-hash": "5d4f8c7b9"});
        pod
    };
    testbed.api.put_all((0..PODS).map(many));
    let one = testbed.start("one");
    one.isolate("a", "10.1.1.1");
    let before = resident_kib();
    let from = json!([{"podSelector": {}}]);
    testbed.api.put_all([
        json!({"kind": "NetworkPolicy", "metadata": {"namespace": "default", "name": "own"},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": from}]}}),
    ]);
    wait("a policy", &one, |stats| {
        stats.isolated_pods == 2 && stats.policy_table.elements > PODS
    });
    println!("memory, including the fake API server: {} KiB", resident_kib() - before);
    let transactions = one.proxy.stats().policy_table.transactions;
    testbed.api.put_all([many(PODS)]);
    wait("one pod more", &one, |stats| {
        stats.policy_table.transactions > transactions
    });
    assert!(one.proxy.stats().policy_table.last < Duration::from_millis(50));
}

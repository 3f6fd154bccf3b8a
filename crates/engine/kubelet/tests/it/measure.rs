//! Benchmark of the kubelet's own overhead, against a runtime and an API server that respond instantly. Run it
//! manually: `it --ignored --nocapture measure`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::it::{Fixture, pod, until};

const PODS: usize = 50;
const IDLE: Duration = Duration::from_secs(60);

fn web() -> Value {
    json!({"containers": [{"name": "web", "image": "a", "imagePullPolicy": "IfNotPresent"}]})
}

/// Returns the CPU time of this process.
fn busy() -> Duration {
    let stat = procfs::process::Process::myself().and_then(|process| process.stat());
    let stat = stat.unwrap();
    Duration::from_secs_f64((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64)
}

fn resident_mib() -> u64 {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    status.unwrap().vmrss.unwrap_or(0) / 1024
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes and asserts nothing"]
async fn measure() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.api.put("pods", pod("first", web()));
    until("the first pod runs", || fixture.is_ready("first")).await;

    let mut times = Vec::new();
    for number in 0..20 {
        let name = format!("one-{number}");
        let began = Instant::now();
        fixture.api.put("pods", pod(&name, web()));
        while !fixture.is_ready(&name) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        times.push(began.elapsed());
    }
    times.sort();
    println!("one pod, median: {:?}, longest: {:?}", times[10], times[19]);

    let (began, before) = (Instant::now(), busy());
    let names: Vec<String> = (0..PODS - 21).map(|number| format!("all-{number}")).collect();
    for name in &names {
        fixture.api.put("pods", pod(name, web()));
    }
    until("all pods are ready", || names.iter().all(|name| fixture.is_ready(name))).await;
    println!(
        "{} pods at once: {:?}, CPU time {:?}",
        names.len(),
        began.elapsed(),
        busy() - before
    );

    let before = busy();
    tokio::time::sleep(IDLE).await;
    let share = (busy() - before).as_secs_f64() / IDLE.as_secs_f64() * 100.0;
    println!("{PODS} idle pods: {share:.2} % of a core, {} MiB", resident_mib());
    kubelet.stop().await;
}

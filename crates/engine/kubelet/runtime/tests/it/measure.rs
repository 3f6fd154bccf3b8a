//! Benchmark of pod start time and shim memory. Run it with `cargo test -- --ignored --nocapture measure`.

use std::time::{Duration, Instant};

use engenho_cri::Runtime;
use futures_util::future::join_all;

use crate::it::setup::{Fixture, Pod};

const ONE_BY_ONE: usize = 20;
const AT_ONCE: usize = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow benchmark"]
async fn measure() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let start = async |name: String| {
        let began = Instant::now();
        let pod = Pod::new(&runtime, &name, fixture.dir.path()).await;
        let sandbox = began.elapsed();
        let container = pod.create(pod.container("main", "exec sleep 1000")).await;
        let created = began.elapsed();
        runtime.start_container(&container).await.expect("a start");
        (pod, [sandbox, created - sandbox, began.elapsed() - created])
    };
    let mut times = Vec::new();
    for number in 0..ONE_BY_ONE {
        times.push(start(format!("one-{number}")).await.1);
    }
    let median = |part: &dyn Fn(&[Duration; 3]) -> Duration| {
        let mut all: Vec<Duration> = times.iter().map(part).collect();
        all.sort();
        all[all.len() / 2]
    };
    println!(
        "one by one, p50: {:.1?} (sandbox {:.1?}, container created {:.1?}, started {:.1?})",
        median(&|times| times.iter().sum()),
        median(&|times| times[0]),
        median(&|times| times[1]),
        median(&|times| times[2]),
    );
    let began = Instant::now();
    let pods = join_all((0..AT_ONCE).map(|number| start(format!("all-{number}")))).await;
    println!("{AT_ONCE} at once: {:.2?}", began.elapsed());
    shims(&pods[0].0.id);
    let began = Instant::now();
    join_all(
        pods.iter()
            .map(|(pod, _)| async { runtime.remove_pod_sandbox(&pod.id).await.expect("removed") }),
    )
    .await;
    println!("removing {AT_ONCE} at once: {:.2?}", began.elapsed());
}

/// Prints a shim's memory by mapping.
fn shims(id: &str) {
    let processes = std::fs::read_dir("/proc").expect("processes").flatten();
    for process in processes {
        let command = std::fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        if !(command.contains("shim") && command.contains(&id[..10])) {
            continue;
        }
        let status = std::fs::read_to_string(process.path().join("status")).unwrap_or_default();
        let lines = status
            .lines()
            .filter(|line| line.starts_with("Rss") || line.starts_with("VmRSS"));
        println!("a shim: {}", lines.collect::<Vec<_>>().join(", ").replace('\t', " "));
        let rollup = std::fs::read_to_string(process.path().join("smaps_rollup")).unwrap_or_default();
        let lines = rollup
            .lines()
            .filter(|line| line.starts_with("Pss:") || line.starts_with("Private"));
        println!("        {}", lines.collect::<Vec<_>>().join(", "));
        println!(
            "{}",
            std::fs::read_to_string(process.path().join("smaps"))
                .unwrap_or_default()
                .lines()
                .fold(String::new(), |text, line| match line.split_once("Rss:") {
                    Some((_, size)) if size.trim() != "0 kB" => text + " = " + size.trim() + "\n",
                    _ if line.contains('-') && line.contains(" r") => text + "\n" + line,
                    _ => text,
                })
                .lines()
                .filter(|line| line.contains(" = "))
                .collect::<Vec<_>>()
                .join("\n")
        );
    }
}

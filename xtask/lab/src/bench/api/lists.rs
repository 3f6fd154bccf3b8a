//! List benchmark: throughput of large pod lists, and memory per stored pod.

use std::path::Path;
use std::time::{Duration, Instant};

use engenho_harness::{Cluster, Samples, prepare};
use hyper::Method;
use serde_json::{Value, json};

use super::{JSON, MIB, NAMESPACE, connections, create_all, progress};
use crate::bench::report::Row;

const LISTED: u32 = 10_000;
/// Number of full lists.
const READS: u32 = 40;

/// Measures list throughput and the RSS with `pods` pods.
pub(crate) async fn measure(binary: &Path, pods: u32) -> anyhow::Result<Vec<Row>> {
    // Run only the API server, because the scheduler would write to every pod. `bench control` measures the memory of
    // all components.
    let mut cluster = Cluster::empty(binary)?;
    cluster.add(&["--disable", "controllers,scheduler"]).await?;
    let member = &cluster.members[0];
    prepare(&member.api()?, NAMESPACE).await?;
    let links = connections(&cluster, 4).await?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    progress(&format!("creating {LISTED} pods"));
    create_all(&links, 64, 0, LISTED, &path, pod).await?;

    progress(&format!("listing them {READS} times"));
    let cpu = member.cpu_time()?;
    let started = Instant::now();
    let mut times = Samples::default();
    let mut bytes = 0;
    for _ in 0..READS {
        let began = Instant::now();
        let (status, length) = links[0].send(Method::GET, &path, JSON, "").await?;
        anyhow::ensure!(status == 200, "list returned status {status}");
        times.add(began.elapsed());
        bytes += length;
    }
    let wall = started.elapsed();
    let cpu = member.cpu_time()?.saturating_sub(cpu);
    let rate = |time: Duration| bytes as f64 / 1e6 / time.as_secs_f64().max(1e-9);
    let listed = bytes as f64 / f64::from(READS) / 1e6;
    let mut rows = vec![
        Row::single(&format!("JSON size of a list of {LISTED} pods"), listed, "MB", None),
        Row::times("list latency", &times, None),
        Row::single("list throughput, wall clock", rate(wall), "MB/s", None),
        Row::at_least("list throughput per server CPU second", rate(cpu), "MB/s", 400.0),
    ];

    progress(&format!("creating pods up to {pods}"));
    create_all(&links, 64, LISTED, pods - LISTED, &path, pod).await?;
    // Freed memory is returned to the OS after a delay. Measure the steady state.
    tokio::time::sleep(Duration::from_secs(15)).await;
    let rss = member.rss_bytes()? as f64 / MIB;
    let json = listed * 1e6 / f64::from(LISTED) * f64::from(pods) / MIB;
    rows.push(Row::single(&format!("RSS with {pods} pods"), rss, "MiB", None));
    rows.push(Row::single("RSS / JSON size of the pods", rss / json, "x", Some(2.5)));
    cluster.finish().await?;
    Ok(rows)
}

/// Returns a small pod. With defaults, managed fields and status it is served as about 1.7 kB of JSON.
fn pod(i: u32) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("pod-{i:06}"), "labels": {"app": format!("app-{}", i % 100)}},
        "spec": {
            "automountServiceAccountToken": false,
            "containers": [{"name": "main", "image": "registry.example/app:1.0"}],
        },
    })
}

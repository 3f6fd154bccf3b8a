//! API server benchmark: lists, watches, writes and memory, against real processes over HTTP/2 and TLS.
//!
//! Client and server share the machine, so wall-clock rates reflect both. Per-core targets use the server's CPU time
//! only.

mod history;
mod lists;
pub(crate) mod versus;
mod watches;
mod writes;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use engenho_harness::{Cluster, Connection, Samples, prepare};
use serde_json::Value;
use tokio::task::JoinSet;

use super::ApiArgs;
use super::report::Report;

const NAMESPACE: &str = "bench";
const JSON: &str = "application/json";
const MIB: f64 = 1024.0 * 1024.0;

/// A group of API benchmarks.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Lists of 10,000 pods, and memory with many pods
    Lists,
    /// Many watchers of one resource
    Watches,
    /// Creates and updates on one and three members
    Writes,
    /// Writes with and without the history of changes
    History,
    /// 5,000 Secrets at 200 requests per second
    Secrets,
}

/// Runs the selected benchmarks.
pub(crate) async fn measure(binary: &Path, args: &ApiArgs) -> anyhow::Result<Report> {
    if args.versus.versus {
        return Box::pin(versus::measure(binary, &args.versus)).await;
    }
    let wanted = |part| args.only.is_empty() || args.only.contains(&part);
    let mut rows = Vec::new();
    if wanted(Part::Lists) {
        rows.extend(lists::measure(binary, args.pods).await?);
    }
    if wanted(Part::Watches) {
        rows.extend(watches::measure(binary, args.watchers, args.seconds).await?);
    }
    if wanted(Part::Writes) {
        for members in [1, 3] {
            rows.extend(writes::throughput(binary, members, args.seconds).await?);
        }
    }
    if wanted(Part::History) {
        rows.extend(history::measure(binary, args.seconds).await?);
    }
    if wanted(Part::Secrets) {
        rows.extend(writes::secrets(binary).await?);
    }
    Ok(Report::new(rows))
}

pub(crate) fn progress(text: &str) {
    eprintln!("... {text}");
}

/// Starts a cluster and creates the benchmark namespace.
async fn cluster(binary: &Path, members: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(binary, members).await?;
    prepare(&cluster.members[0].api()?, NAMESPACE).await?;
    Ok(cluster)
}

/// Opens `count` HTTP/2 connections to the first member.
async fn connections(cluster: &Cluster, count: usize) -> anyhow::Result<Vec<Connection>> {
    let client = cluster.members[0].api()?;
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(client.connection().await?);
    }
    Ok(connections)
}

/// Sends one request and returns its latency. Fails unless the request succeeds.
async fn timed(connection: &Connection, method: hyper::Method, path: &str, body: &Value) -> anyhow::Result<Duration> {
    let kind = if method == hyper::Method::PATCH {
        "application/merge-patch+json"
    } else {
        JSON
    };
    let started = Instant::now();
    let (status, _) = connection.send(method, path, kind, serde_json::to_vec(body)?).await?;
    ensure!(
        matches!(status, 200 | 201),
        "request to {path} returned status {status}"
    );
    Ok(started.elapsed())
}

/// Creates `count` objects, numbered from `first`, with `clients` closed-loop clients.
pub(crate) async fn create_all(
    connections: &[Connection],
    clients: u32,
    first: u32,
    count: u32,
    path: &str,
    object: impl Fn(u32) -> Value + Send + Sync + 'static,
) -> anyhow::Result<Samples> {
    let next = Arc::new(AtomicU32::new(first));
    let object = Arc::new(object);
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let connection = connections[client as usize % connections.len()].clone();
        let (next, object, path) = (Arc::clone(&next), Arc::clone(&object), path.to_owned());
        tasks.spawn(async move {
            let mut times = Vec::new();
            loop {
                let i = next.fetch_add(1, Ordering::Relaxed);
                if i >= first + count {
                    return anyhow::Ok(times);
                }
                times.push(timed(&connection, hyper::Method::POST, &path, &object(i)).await?);
            }
        });
    }
    let mut samples = Vec::new();
    while let Some(done) = tasks.join_next().await {
        samples.extend(done.context("a client task failed")??);
    }
    Ok(samples.into_iter().collect())
}

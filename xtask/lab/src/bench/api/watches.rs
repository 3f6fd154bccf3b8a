//! Watch benchmark: event latency and memory per watcher, with many watchers of one resource.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use engenho_harness::{Connection, Samples};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::{JSON, NAMESPACE, cluster, connections, progress, timed};
use crate::bench::report::Row;

const WRITES_PER_S: u64 = 500;
/// Number of watches per connection, as with the informers of one client.
const PER_CONNECTION: usize = 50;
/// Number of objects, written round-robin.
const OBJECTS: u64 = 50;
/// Prefix of the ten-digit send time embedded in each write.
const MARK: char = '~';

/// Starts a member, creates the objects and lets it go idle. Returns the cluster, writer connections and the collection
/// path.
async fn prepare(binary: &Path) -> anyhow::Result<(engenho_harness::Cluster, Vec<Connection>, String)> {
    let cluster = cluster(binary, 1).await?;
    let writers = connections(&cluster, 2).await?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
    for i in 0..OBJECTS {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c-{i}")}});
        timed(&writers[0], Method::POST, &path, &object).await?;
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    Ok((cluster, writers, path))
}

/// Returns the RSS growth in bytes caused by the writes alone: log, history and recent events.
async fn growth_unwatched(binary: &Path, seconds: u64) -> anyhow::Result<u64> {
    progress("writing without watchers");
    let (cluster, writers, path) = prepare(binary).await?;
    let before = cluster.members[0].rss_bytes()?;
    write(&writers, &path, Instant::now(), seconds).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let growth = cluster.members[0].rss_bytes()?.saturating_sub(before);
    cluster.finish().await.map(|()| growth)
}

/// Measures event latency and memory per watcher.
pub(crate) async fn measure(binary: &Path, watchers: u32, seconds: u64) -> anyhow::Result<Vec<Row>> {
    let unwatched = growth_unwatched(binary, seconds).await? as f64 / f64::from(watchers) / 1000.0;
    let (cluster, writers, path) = prepare(binary).await?;
    let member = &cluster.members[0];

    progress(&format!("starting {watchers} watchers"));
    let before = member.rss_bytes()?;
    let count = (watchers as usize).div_ceil(PER_CONNECTION);
    let links = connections(&cluster, count).await?;
    let epoch = Instant::now();
    let delays = Arc::new(Mutex::new(Vec::new()));
    let mut streams = JoinSet::new();
    for i in 0..watchers as usize {
        let body = begin(&links[i / PER_CONNECTION], &path).await?;
        streams.spawn(follow(body, epoch, Arc::clone(&delays)));
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let each = (member.rss_bytes()?.saturating_sub(before)) as f64 / f64::from(watchers) / 1000.0;

    progress(&format!("writing {WRITES_PER_S} times per second for {seconds} s"));
    let cpu = member.cpu_time()?;
    let written = write(&writers, &path, epoch, seconds).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let cpu = member.cpu_time()?.saturating_sub(cpu);
    let after = (member.rss_bytes()?.saturating_sub(before)) as f64 / f64::from(watchers) / 1000.0;
    drop(links);
    streams.abort_all();
    let delays = std::mem::take(&mut *delays.lock().unwrap_or_else(PoisonError::into_inner));
    let expected = written.count() * watchers as usize;
    ensure!(
        delays.len() == expected,
        "only {} of {expected} events were delivered",
        delays.len()
    );
    let delays: Samples = delays.into_iter().collect();
    cluster.finish().await?;
    let bound = Some(Duration::from_millis(50));
    Ok(vec![
        Row::times(&format!("write latency with {watchers} watchers"), &written, None),
        Row::times("write start to event delivery", &delays, bound),
        Row::single(
            "server CPU, of one core",
            cpu.as_secs_f64() / seconds as f64 * 100.0,
            "%",
            None,
        ),
        Row::single("RSS per idle watcher", each, "kB", Some(20.0)),
        Row::single("RSS per watcher after load", after, "kB", None),
        Row::single(
            "RSS per watcher after load, excl. writes",
            after - unwatched,
            "kB",
            Some(20.0),
        ),
    ])
}

async fn begin(link: &Connection, path: &str) -> anyhow::Result<Incoming> {
    let response = link
        .begin(Method::GET, &format!("{path}?watch=true&resourceVersion=0"), JSON, "")
        .await?;
    ensure!(response.status() == 200, "watch returned status {}", response.status());
    Ok(response.into_body())
}

/// Records the latency of each marked event. Writer and watcher use the same clock.
async fn follow(mut body: Incoming, epoch: Instant, delays: Arc<Mutex<Vec<Duration>>>) -> anyhow::Result<()> {
    let mut rest = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let now = epoch.elapsed();
        let mut seen = Vec::new();
        let text: Bytes = if rest.is_empty() {
            data
        } else {
            rest.extend_from_slice(&data);
            std::mem::take(&mut rest).into()
        };
        // Searching a `str` is faster than a byte loop, which matters because the client shares the CPUs with the
        // server. The data is ASCII, so frames split at character boundaries.
        for line in std::str::from_utf8(&text)?.split_inclusive('\n') {
            if !line.ends_with('\n') {
                rest = line.into();
                break;
            }
            if let Some(sent) = mark(line) {
                seen.push(now.saturating_sub(Duration::from_micros(sent)));
            }
        }
        delays.lock().unwrap_or_else(PoisonError::into_inner).extend(seen);
    }
    Ok(())
}

fn mark(line: &str) -> Option<u64> {
    line.split_once(MARK)?.1.get(..10)?.parse().ok()
}

/// Open-loop load: each write starts on schedule, whether or not earlier ones have completed.
async fn write(writers: &[Connection], path: &str, epoch: Instant, seconds: u64) -> anyhow::Result<Samples> {
    let mut tick = tokio::time::interval(Duration::from_micros(1_000_000 / WRITES_PER_S));
    tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut tasks = JoinSet::new();
    for i in 0..WRITES_PER_S * seconds {
        tick.tick().await;
        let connection = writers[usize::try_from(i)? % writers.len()].clone();
        let path = format!("{path}/c-{}", i % OBJECTS);
        tasks.spawn(async move {
            let sent = epoch.elapsed().as_micros();
            let body = json!({"data": {"mark": format!("{MARK}{sent:010}")}});
            timed(&connection, Method::PATCH, &path, &body).await
        });
    }
    let mut samples = Vec::new();
    while let Some(done) = tasks.join_next().await {
        samples.push(done.context("a writer task failed")??);
    }
    Ok(samples.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_time_is_parsed_from_event() {
        assert_eq!(mark(r#"{"data":{"mark":"~0000001234"}}"#), Some(1234));
        assert_eq!(mark(r#"{"data":{"mark":"~12"}}"#), None);
    }
}

//! A write load through several members, and an audit of the outcome of every write.
//!
//! The load is open-loop: a write starts every interval, even if earlier ones are still pending, so that outages are
//! measured in full. Every write is sent once, with a unique ID and a server-generated name. An acknowledged write must
//! then exist exactly once, and an unacknowledged one at most once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::api::ApiClient;
use crate::wait::eventually;

/// Default maximum number of concurrent writes.
const IN_FLIGHT_MAX: u32 = 400;

/// Settings of a [`Load`].
#[derive(Debug, Clone)]
pub struct LoadOptions {
    /// Namespace of the objects; see [`prepare`].
    pub namespace: String,
    /// Interval between the starts of two writes.
    pub interval: Duration,
    /// Timeout of one write.
    pub deadline: Duration,
    /// ID of the first write.
    pub first_id: u64,
}

/// The outcome of a write, as seen by the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The response was 201 Created.
    Acknowledged,
    /// Any other response, or none. The write may have been applied.
    Unclear(String),
}

/// One write.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// Unique ID, stored in the ConfigMap.
    pub id: u64,
    /// Start time.
    pub started: Instant,
    /// Time of the response or the timeout.
    pub ended: Instant,
    /// The outcome as seen by the client.
    pub outcome: Outcome,
}

/// All writes of a load.
#[derive(Debug, Clone, Default)]
pub struct LoadRecord {
    /// The writes in completion order.
    pub attempts: Vec<Attempt>,
}

impl LoadRecord {
    /// Returns the time from `event` to the first acknowledgement of a write that started after it.
    pub fn resumed_after(&self, event: Instant) -> Option<Duration> {
        self.attempts
            .iter()
            .filter(|attempt| attempt.started >= event && attempt.outcome == Outcome::Acknowledged)
            .map(|attempt| attempt.ended.duration_since(event))
            .min()
    }

    /// Number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.attempts
            .iter()
            .filter(|attempt| attempt.outcome == Outcome::Acknowledged)
            .count()
    }

    /// Counts the unacknowledged writes by reason.
    pub fn unclear(&self) -> BTreeMap<&str, usize> {
        let mut reasons = BTreeMap::new();
        for attempt in &self.attempts {
            if let Outcome::Unclear(reason) = &attempt.outcome {
                *reasons.entry(reason.as_str()).or_default() += 1;
            }
        }
        reasons
    }

    /// Adds another load's writes.
    pub fn extend(&mut self, more: LoadRecord) {
        self.attempts.extend(more.attempts);
    }
}

/// A running load.
pub struct Load {
    targets: watch::Sender<Vec<ApiClient>>,
    stop: watch::Sender<bool>,
    record: Arc<Mutex<LoadRecord>>,
    task: JoinHandle<()>,
}

/// Creates the namespace of a load.
pub async fn prepare(client: &ApiClient, namespace: &str) -> anyhow::Result<()> {
    let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
    eventually("the namespace exists", Duration::from_secs(20), async || {
        let reply = client.post("/api/v1/namespaces", &body).await?;
        ensure!(
            matches!(reply.status, 201 | 409),
            "status {}: {}",
            reply.status,
            reply.text()
        );
        Ok(())
    })
    .await
}

impl Load {
    /// Starts writing through `clients`, round-robin.
    pub fn start(clients: Vec<ApiClient>, options: LoadOptions) -> Self {
        Self::start_limited(clients, options, IN_FLIGHT_MAX)
    }

    /// Like [`Load::start`], with at most `in_flight_max` concurrent writes. If the cluster is slower than the load, a
    /// write queues behind that many others.
    pub fn start_limited(clients: Vec<ApiClient>, options: LoadOptions, in_flight_max: u32) -> Self {
        let (targets, targets_rx) = watch::channel(clients);
        let (stop, stop_rx) = watch::channel(false);
        let record = Arc::new(Mutex::new(LoadRecord::default()));
        let task = tokio::spawn(run(targets_rx, stop_rx, Arc::clone(&record), options, in_flight_max));
        Self {
            targets,
            stop,
            record,
            task,
        }
    }

    /// Sends further writes through these clients.
    pub fn retarget(&self, clients: Vec<ApiClient>) {
        self.targets.send_replace(clients);
    }

    /// Returns the writes completed so far.
    pub fn so_far(&self) -> LoadRecord {
        self.record.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until a write that started after `event` is acknowledged, and returns the time since the event.
    pub async fn resumed_after(&self, event: Instant, deadline: Duration) -> anyhow::Result<Duration> {
        crate::wait::eventually_every(
            "a write is acknowledged",
            deadline,
            Duration::from_millis(20),
            async || {
                let record = self.so_far();
                record
                    .resumed_after(event)
                    .with_context(|| format!("none yet; {:?}", record.unclear()))
            },
        )
        .await
    }

    /// Stops starting writes, and waits for those in flight.
    pub async fn stop(self) -> anyhow::Result<LoadRecord> {
        self.stop.send_replace(true);
        self.task.await?;
        Ok(self.record.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

async fn run(
    targets: watch::Receiver<Vec<ApiClient>>,
    stop: watch::Receiver<bool>,
    record: Arc<Mutex<LoadRecord>>,
    options: LoadOptions,
    in_flight_max: u32,
) {
    let permits = Arc::new(Semaphore::new(in_flight_max as usize));
    let mut tick = tokio::time::interval(options.interval);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut id = options.first_id;
    while !*stop.borrow() {
        tick.tick().await;
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let client = {
            let targets = targets.borrow();
            let Some(turn) = usize::try_from(id).ok().and_then(|id| id.checked_rem(targets.len())) else {
                continue;
            };
            targets[turn].clone()
        };
        let (record, options) = (Arc::clone(&record), options.clone());
        tokio::spawn(async move {
            let started = Instant::now();
            let outcome = write(&client, &options, id).await;
            let attempt = Attempt {
                id,
                started,
                ended: Instant::now(),
                outcome,
            };
            record
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .attempts
                .push(attempt);
            drop(permit);
        });
        id += 1;
    }
    // Acquiring all permits waits for all writes.
    let _ = permits.acquire_many(in_flight_max).await;
}

async fn write(client: &ApiClient, options: &LoadOptions, id: u64) -> Outcome {
    let body = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"generateName": "w-"},
        "data": {"id": id.to_string()},
    });
    let path = format!("/api/v1/namespaces/{}/configmaps", options.namespace);
    let sent = client
        .send(
            Method::POST,
            &path,
            "application/json",
            body.to_string(),
            options.deadline,
        )
        .await;
    match sent {
        Ok(reply) if reply.status == 201 => Outcome::Acknowledged,
        Ok(reply) => Outcome::Unclear(format!("status {}", reply.status)),
        Err(error) => Outcome::Unclear(format!("{error:#}")),
    }
}

/// The result of comparing a load's writes with the stored objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audit {
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// IDs of acknowledged writes that are missing.
    pub lost: Vec<u64>,
    /// IDs of writes that exist more than once, acknowledged or not.
    pub duplicated: Vec<u64>,
    /// Number of unacknowledged writes that exist.
    pub unclear_applied: usize,
    /// Number of unacknowledged writes that do not exist.
    pub unclear_absent: usize,
}

impl Audit {
    /// Fails if a write was lost or applied twice.
    pub fn require_clean(&self) -> anyhow::Result<()> {
        ensure!(
            self.lost.is_empty(),
            "{} acknowledged writes are lost: {:?}",
            self.lost.len(),
            self.lost
        );
        ensure!(
            self.duplicated.is_empty(),
            "{} writes were applied twice: {:?}",
            self.duplicated.len(),
            self.duplicated
        );
        Ok(())
    }
}

/// Lists all objects through `client` and compares them with `record`.
pub async fn audit(client: &ApiClient, namespace: &str, record: &LoadRecord) -> anyhow::Result<Audit> {
    let mut found: BTreeMap<u64, usize> = BTreeMap::new();
    let mut token = String::new();
    loop {
        let path = format!("/api/v1/namespaces/{namespace}/configmaps?limit=500&continue={token}");
        let page: Value = client.get(&path).await?.want(200)?.json()?;
        for item in page["items"].as_array().context("the list has no items field")? {
            // Skip `kube-root-ca.crt`, which every namespace has.
            if let Some(id) = item["data"]["id"].as_str().and_then(|id| id.parse().ok()) {
                *found.entry(id).or_default() += 1;
            }
        }
        match page["metadata"]["continue"].as_str() {
            Some(next) if !next.is_empty() => token = next.to_owned(),
            _ => break,
        }
    }
    let mut audit = Audit {
        duplicated: found
            .iter()
            .filter(|(_, count)| **count > 1)
            .map(|(id, _)| *id)
            .collect(),
        ..Audit::default()
    };
    for attempt in &record.attempts {
        match (&attempt.outcome, found.contains_key(&attempt.id)) {
            (Outcome::Acknowledged, present) => {
                audit.acknowledged += 1;
                if !present {
                    audit.lost.push(attempt.id);
                }
            }
            (Outcome::Unclear(_), true) => audit.unclear_applied += 1,
            (Outcome::Unclear(_), false) => audit.unclear_absent += 1,
        }
    }
    Ok(audit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_ends_with_the_first_write_started_after_the_event() {
        let event = Instant::now();
        let ms = |ms| event + Duration::from_millis(ms);
        let attempt = |id, started, ended, outcome| Attempt {
            id,
            started,
            ended,
            outcome,
        };
        let before = event.checked_sub(Duration::from_millis(5)).unwrap_or(event);
        let mut record = LoadRecord::default();
        record.attempts.push(attempt(1, before, ms(1), Outcome::Acknowledged));
        assert_eq!(record.resumed_after(ms(1)), None);
        record
            .attempts
            .push(attempt(2, ms(1), ms(900), Outcome::Unclear("status 503".into())));
        record
            .attempts
            .push(attempt(3, ms(20), ms(1_000), Outcome::Acknowledged));
        assert_eq!(record.resumed_after(ms(1)), Some(Duration::from_millis(999)));
        assert_eq!((record.acknowledged(), record.unclear().len()), (2, 1));
    }
}

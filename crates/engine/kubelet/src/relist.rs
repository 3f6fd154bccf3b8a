//! PLEG (pod lifecycle event generator): detects container state changes and wakes the pod workers.
//!
//! It uses CRI container events if the runtime has them (evented PLEG), and periodic relisting otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{RuntimeError, v1};
use engenho_podspec::POD_UID;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::clock;
use crate::pods::Pods;
use crate::sources::Progress;

/// Relist period for a runtime without container events.
const PERIOD: Duration = Duration::from_secs(1);
/// Relist period for a runtime with container events, in case one was lost.
const PERIOD_WITH_EVENTS: Duration = Duration::from_secs(30);
/// The PLEG is unhealthy if its last successful relist is older than this, in milliseconds.
pub(crate) const SICK_AFTER_MS: u64 = 180_000;

/// Time of the last successful relist, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct LastSeen(watch::Sender<u64>);

impl LastSeen {
    /// Returns the time, or 0 before the first relist.
    pub fn get(&self) -> u64 {
        *self.0.borrow()
    }

    /// Waits for the first successful relist.
    pub async fn once(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|seen| *seen > 0).await;
    }
}

/// IDs and states of a pod's sandboxes and containers.
type Traits = Vec<(String, i32)>;

/// Wakes the workers of changed pods until the future is dropped.
pub(crate) async fn run(pods: Arc<Pods>, seen: Arc<LastSeen>, progress: Arc<Progress>) {
    let runtime = pods.shared().runtime.clone();
    let mut before = BTreeMap::new();
    loop {
        let events = match runtime.events().await {
            Ok(events) => events,
            Err(RuntimeError::Unimplemented(_)) => None,
            Err(error) => {
                tracing::debug!(%error, "failed to subscribe to CRI container events; polling instead");
                None
            }
        };
        let period = if events.is_some() { PERIOD_WITH_EVENTS } else { PERIOD };
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let Some(mut events) = events else {
            // Poll for a while, then try the event stream again.
            let until = Instant::now() + PERIOD_WITH_EVENTS;
            while Instant::now() < until {
                ticks.tick().await;
                relist(&pods, &seen, &progress, &mut before).await;
            }
            continue;
        };
        loop {
            tokio::select! {
                _ = ticks.tick() => relist(&pods, &seen, &progress, &mut before).await,
                event = events.next() => match event {
                    Some(Ok(event)) => {
                        let sandbox = event.pod_sandbox_status.and_then(|status| status.metadata);
                        // A pod without a worker is found by the next relist.
                        pods.changed(&sandbox.map(|metadata| metadata.uid).unwrap_or_default());
                    }
                    Some(Err(error)) => {
                        tracing::debug!(%error, "CRI container event stream failed");
                        break;
                    }
                    None => break,
                },
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

async fn relist(pods: &Arc<Pods>, seen: &LastSeen, progress: &Progress, before: &mut BTreeMap<String, Traits>) {
    let shared = pods.shared();
    let began = Instant::now();
    let listed = async {
        let sandboxes = shared.runtime.list_pod_sandboxes(None).await?;
        let containers = shared.runtime.list_containers(None).await?;
        Ok::<_, RuntimeError>((sandboxes, containers))
    };
    let (sandboxes, containers) = match listed.await {
        Ok(listed) => listed,
        Err(error) => {
            tracing::debug!(%error, "PLEG relist failed");
            return;
        }
    };
    shared.metrics.relist_seconds.observe(began.elapsed().as_secs_f64());
    let now_ms = clock::now_ms();
    let last_ms = seen.0.send_replace(now_ms);
    if last_ms > 0 {
        let interval = Duration::from_millis(now_ms.saturating_sub(last_ms));
        shared.metrics.relist_interval.observe(interval.as_secs_f64());
    }
    count(shared, &sandboxes, &containers);
    let mut now: BTreeMap<String, Traits> = BTreeMap::new();
    for sandbox in &sandboxes {
        now.entry(uid_of(sandbox))
            .or_default()
            .push((sandbox.id.clone(), sandbox.state));
    }
    for container in containers {
        if let Some(uid) = container.labels.get(POD_UID) {
            now.entry(uid.clone())
                .or_default()
                .push((container.id, container.state));
        }
    }
    now.values_mut().for_each(|traits| traits.sort());
    let gone = before.keys().filter(|uid| !now.contains_key(*uid));
    for uid in gone {
        pods.changed(uid);
    }
    let is_complete = progress.borrow().is_complete();
    for (uid, traits) in &now {
        if before.get(uid) != Some(traits) {
            pods.changed(uid);
        }
        if is_complete && let Some(pod) = remembered(&sandboxes, uid) {
            pods.orphan(pod);
        }
    }
    *before = now;
}

fn uid_of(sandbox: &v1::PodSandbox) -> String {
    let metadata = sandbox.metadata.as_ref().map(|metadata| metadata.uid.clone());
    sandbox.labels.get(POD_UID).cloned().or(metadata).unwrap_or_default()
}

/// Rebuilds a pod's identity from its sandbox. Returns `None` unless a kubelet created the sandbox.
fn remembered(sandboxes: &[v1::PodSandbox], uid: &str) -> Option<Pod> {
    let sandbox = sandboxes
        .iter()
        .find(|sandbox| sandbox.labels.get(POD_UID).is_some_and(|own| own == uid))?;
    let metadata = sandbox.metadata.clone()?;
    let mut pod = Pod::default();
    pod.metadata.uid = Some(uid.to_owned()).filter(|uid| !uid.is_empty());
    pod.metadata.name = Some(metadata.name);
    pod.metadata.namespace = Some(metadata.namespace);
    pod.metadata.uid.is_some().then_some(pod)
}

fn count(shared: &crate::shared::Shared, sandboxes: &[v1::PodSandbox], containers: &[v1::Container]) {
    let ready = sandboxes
        .iter()
        .filter(|one| one.state() == v1::PodSandboxState::SandboxReady);
    shared
        .metrics
        .running_pods
        .set(i64::try_from(ready.count()).unwrap_or(i64::MAX));
    for (state, name) in [
        (v1::ContainerState::ContainerCreated, "created"),
        (v1::ContainerState::ContainerRunning, "running"),
        (v1::ContainerState::ContainerExited, "exited"),
        (v1::ContainerState::ContainerUnknown, "unknown"),
    ] {
        let those = containers.iter().filter(|one| one.state() == state).count();
        let gauge = shared.metrics.running_containers.with_label_values(&[name]);
        gauge.set(i64::try_from(those).unwrap_or(i64::MAX));
    }
}

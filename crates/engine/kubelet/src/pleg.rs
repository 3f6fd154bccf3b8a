//! PLEG (pod lifecycle event generator): detects container state changes and wakes the pod workers.
//!
//! It uses CRI container events if the runtime has them (evented PLEG), and periodic relisting otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, RuntimeError, v1};
use engenho_podspec::POD_UID;
use foundation::ordered::Order;
use foundation::tick::Ticks;
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;
use crate::metrics::Metrics;
use crate::pods::PodWorkers;
use crate::source_sync::Progress;

/// Relist period for a runtime without container events.
const PERIOD: Duration = Duration::from_secs(1);
/// Relist period for a runtime with container events, in case one was lost.
const PERIOD_WITH_EVENTS: Duration = Duration::from_secs(30);
/// The PLEG is unhealthy if its last successful relist is older than this, in milliseconds.
pub(crate) const RELIST_THRESHOLD_MS: u64 = 180_000;

/// Time of the last successful relist, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct LastRelist(watch::Sender<u64>);

impl LastRelist {
    /// Returns the time, or 0 before the first relist.
    pub(crate) fn get(&self) -> u64 {
        *self.0.borrow()
    }

    /// Waits for the first successful relist.
    pub(crate) async fn once(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|seen| *seen > 0).await;
    }
}

/// IDs and states of a pod's sandboxes and containers.
type PodState = Vec<(String, i32)>;

/// The pod lifecycle event generator.
#[derive(Clone)]
pub(crate) struct Pleg {
    pub runtime: Arc<dyn Runtime>,
    pub workers: Arc<PodWorkers>,
    pub metrics: Arc<Metrics>,
    pub last_relist: Arc<LastRelist>,
    pub progress: Arc<Progress>,
}

impl Pleg {
    /// Wakes the workers of changed pods until the future is dropped.
    pub(crate) async fn run(self) {
        let mut before = BTreeMap::new();
        loop {
            let events = match self.runtime.events().await {
                Ok(events) => events,
                Err(RuntimeError::Unimplemented(_)) => None,
                Err(error) => {
                    tracing::debug!(%error, "failed to subscribe to CRI container events; polling instead");
                    None
                }
            };
            let period = if events.is_some() { PERIOD_WITH_EVENTS } else { PERIOD };
            let mut ticks = Ticks::every(period);
            let Some(mut events) = events else {
                // Poll for a while, then try the event stream again.
                let until = Instant::now() + PERIOD_WITH_EVENTS;
                while Instant::now() < until {
                    ticks.tick().await;
                    self.relist(&mut before).await;
                }
                continue;
            };
            loop {
                tokio::select! {
                    () = ticks.tick() => self.relist(&mut before).await,
                    event = events.next() => match event {
                        Some(Ok(event)) => {
                            let sandbox = event.pod_sandbox_status.and_then(|status| status.metadata);
                            // A pod without a worker is found by the next relist.
                            self.workers.runtime_changed(&sandbox.map(|metadata| metadata.uid).unwrap_or_default());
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

    /// Lists all sandboxes and containers, wakes the workers of pods that differ from `before`, and terminates orphans.
    async fn relist(&self, before: &mut BTreeMap<String, PodState>) {
        let began = Instant::now();
        let listed = async {
            let sandboxes = self.runtime.list_pod_sandboxes(None).await?;
            let containers = self.runtime.list_containers(None).await?;
            Ok::<_, RuntimeError>((sandboxes, containers))
        };
        let (sandboxes, containers) = match listed.await {
            Ok(listed) => listed,
            Err(error) => {
                tracing::debug!(%error, "PLEG relist failed");
                return;
            }
        };
        self.metrics.relist_seconds.observe(began.elapsed().as_secs_f64());
        let now_ms = clock::now_ms();
        let last_ms = self.last_relist.0.send_replace(now_ms);
        if last_ms > 0 {
            let interval = Duration::from_millis(now_ms.saturating_sub(last_ms));
            self.metrics.relist_interval.observe(interval.as_secs_f64());
        }
        update_gauges(&self.metrics, &sandboxes, &containers);
        let mut now: BTreeMap<String, PodState> = BTreeMap::new();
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
        now.values_mut().for_each(|state| state.order());
        let gone = before.keys().filter(|uid| !now.contains_key(*uid));
        for uid in gone {
            self.workers.runtime_changed(uid);
        }
        let is_complete = self.progress.borrow().is_complete();
        for (uid, state) in &now {
            if before.get(uid) != Some(state) {
                self.workers.runtime_changed(uid);
            }
            if is_complete && let Some(pod) = pod_from_sandbox(&sandboxes, uid) {
                self.workers.terminate_if_orphaned(pod).await;
            }
        }
        *before = now;
    }
}

fn uid_of(sandbox: &v1::PodSandbox) -> String {
    let metadata = sandbox.metadata.as_ref().map(|metadata| metadata.uid.clone());
    sandbox.labels.get(POD_UID).cloned().or(metadata).unwrap_or_default()
}

/// Rebuilds a pod's identity from its sandbox. Returns `None` unless a kubelet created the sandbox.
fn pod_from_sandbox(sandboxes: &[v1::PodSandbox], uid: &str) -> Option<Pod> {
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

fn update_gauges(metrics: &Metrics, sandboxes: &[v1::PodSandbox], containers: &[v1::Container]) {
    let ready = sandboxes
        .iter()
        .filter(|one| one.state() == v1::PodSandboxState::SandboxReady);
    metrics
        .running_pods
        .set(i64::try_from(ready.count()).unwrap_or(i64::MAX));
    for (state, name) in [
        (v1::ContainerState::ContainerCreated, "created"),
        (v1::ContainerState::ContainerRunning, "running"),
        (v1::ContainerState::ContainerExited, "exited"),
        (v1::ContainerState::ContainerUnknown, "unknown"),
    ] {
        let those = containers.iter().filter(|one| one.state() == state).count();
        let gauge = metrics.running_containers.with_label_values(&[name]);
        gauge.set(i64::try_from(those).unwrap_or(i64::MAX));
    }
}

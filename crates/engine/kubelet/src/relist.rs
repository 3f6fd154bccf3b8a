//! Finds out what changes in the runtime: by its events, or by looking again and again where it tells none.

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

/// How often a runtime without events is looked at.
const PERIOD: Duration = Duration::from_secs(1);
/// How often one with events is, in case that one was lost.
const PERIOD_WITH_EVENTS: Duration = Duration::from_secs(30);
/// A runtime that wasn't seen for so long is told to be sick, milliseconds.
pub(crate) const SICK_AFTER_MS: u64 = 180_000;

/// When the runtime was last seen in full, milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct LastSeen(watch::Sender<u64>);

impl LastSeen {
    /// The time; 0 if it was never seen.
    pub fn get(&self) -> u64 {
        *self.0.borrow()
    }

    /// Waits until it was seen once.
    pub async fn once(&self) {
        // The sender is here, so that this can only go well.
        let _ = self.0.subscribe().wait_for(|seen| *seen > 0).await;
    }
}

/// A pod's sandboxes and containers with their states.
type Traits = Vec<(String, i32)>;

/// Wakes the workers of pods that changed, until it is dropped.
pub(crate) async fn run(pods: Arc<Pods>, seen: Arc<LastSeen>, progress: Arc<Progress>) {
    let runtime = pods.shared().runtime.clone();
    let mut before = BTreeMap::new();
    loop {
        let events = match runtime.events().await {
            Ok(events) => events,
            Err(RuntimeError::Unimplemented(_)) => None,
            Err(error) => {
                tracing::debug!(%error, "the runtime tells no events for now");
                None
            }
        };
        let period = if events.is_some() { PERIOD_WITH_EVENTS } else { PERIOD };
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let Some(mut events) = events else {
            // Perhaps it tells events later.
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
                        // What nobody looks after is found when all is looked at.
                        pods.changed(&sandbox.map(|metadata| metadata.uid).unwrap_or_default());
                    }
                    Some(Err(error)) => {
                        tracing::debug!(%error, "the events of the runtime broke off");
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
            tracing::debug!(%error, "the runtime cannot be looked at");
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

/// A pod as far as the runtime knows it, if it was made by an agent.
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

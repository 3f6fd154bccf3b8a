//! Status manager: writes the latest status of each pod to the API server, and deletes pods that have terminated.
//!
//! Failed writes are retried, so nothing is lost while the API server is unavailable; only the latest status of each
//! pod is kept. Pods never block each other, and each pod has at most one request in flight.

mod patch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::{Client, DeleteOptions, Error, Patch, only_uid};
use foundation::Backoff;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::mirror_pods::MirrorPods;

/// Maximum number of concurrent requests.
const PARALLEL_MAX: usize = 16;
/// Timeout of one write. The write is then retried.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Delays between retries.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// Delay for a status that only reports ContainerCreating or PodInitializing, since a newer one usually follows soon.
const CREATING_DELAY_MS: u64 = 250;

/// The pending write of one pod.
struct Entry {
    /// The pod as last seen in its source, for its name and to recognise static pods.
    pod: Arc<Pod>,
    /// The status that has not been sent yet.
    status: Option<PodStatus>,
    /// True if the pod is to be deleted after the status is written.
    is_last: bool,
    /// True while a request is in flight.
    is_writing: bool,
    tries: u32,
    /// Earliest time of the next write, in milliseconds since the Unix epoch.
    until_ms: u64,
}

/// One write: a status patch, a deletion, or both.
struct Job {
    uid: String,
    pod: Arc<Pod>,
    status: Option<PodStatus>,
    is_last: bool,
}

/// Queue of pod statuses to write.
pub(crate) struct StatusManager {
    client: Client,
    mirrors: Arc<MirrorPods>,
    waiting: Mutex<BTreeMap<String, Entry>>,
    /// The resourceVersion of each pod after its last status write.
    versions: Mutex<BTreeMap<String, u64>>,
    wake: Notify,
}

impl StatusManager {
    /// Creates the manager. Statuses of static pods are written to their mirror pods.
    pub(crate) fn new(client: Client, mirrors: Arc<MirrorPods>) -> Self {
        Self {
            client,
            mirrors,
            waiting: Mutex::default(),
            versions: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Queues a status. `pod` is the pod as its source has it.
    pub(crate) fn set(&self, pod: &Arc<Pod>, status: PodStatus) {
        self.set_after(pod, status, 0);
    }

    /// Writes a status, but not before `not_before_ms`. A newer status replaces it meanwhile.
    pub(crate) fn set_after(&self, pod: &Arc<Pod>, status: PodStatus, not_before_ms: u64) {
        let due_ms = is_urgent(&status).then_some(not_before_ms);
        self.change(pod, due_ms, |entry| entry.status = Some(status));
    }

    /// Queues the deletion of a terminated pod, after its final status.
    pub(crate) fn delete(&self, pod: &Arc<Pod>) {
        self.change(pod, Some(0), |entry| entry.is_last = true);
    }

    /// Drops all state of a removed pod.
    pub(crate) fn forget(&self, uid: &str) {
        self.waiting.lock().remove(uid);
        self.versions.lock().remove(uid);
    }

    /// Returns true if no write is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Queues `own` again if another writer has changed the status since the last write, as the node lifecycle
    /// controller does for an unreachable node. `observed` is the pod, or its mirror pod, as just received from the API
    /// server.
    pub(crate) fn compare(&self, pod: &Arc<Pod>, observed: &Pod, own: &PodStatus) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let is_old =
            self.waiting.lock().contains_key(uid) || version(observed) < self.versions.lock().get(uid).copied();
        let api = observed.status.as_ref();
        if !is_old && api.is_some_and(|api| differs(api, own)) {
            self.set(pod, own.clone());
        }
    }

    fn change(&self, pod: &Arc<Pod>, due_ms: Option<u64>, how: impl FnOnce(&mut Entry)) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        let now_ms = clock::now_ms();
        let mut waiting = self.waiting.lock();
        let entry = waiting.entry(uid).or_insert_with(|| Entry {
            pod: pod.clone(),
            status: None,
            is_last: false,
            is_writing: false,
            tries: 0,
            until_ms: now_ms + CREATING_DELAY_MS,
        });
        entry.pod = pod.clone();
        if let Some(due_ms) = due_ms.filter(|_| entry.tries == 0) {
            entry.until_ms = due_ms;
        }
        how(entry);
        drop(waiting);
        self.wake.notify_one();
    }

    /// Writes statuses until `stop` is cancelled.
    pub(crate) async fn run(&self, stop: CancellationToken) {
        let mut writes = FuturesUnordered::new();
        loop {
            let (due, next_ms) = self.due(PARALLEL_MAX - writes.len());
            writes.extend(due.into_iter().map(|job| self.write(job)));
            let next = async {
                match next_ms {
                    Some(time) => clock::until(time).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                Some(()) = writes.next() => {}
                () = self.wake.notified() => {}
                () = next => {}
            }
        }
    }

    /// Takes up to `most` writes that are due, and returns them with the time of the next one.
    fn due(&self, most: usize) -> (Vec<Job>, Option<u64>) {
        let now_ms = clock::now_ms();
        let (mut due, mut next_ms) = (Vec::new(), None::<u64>);
        for (uid, entry) in self.waiting.lock().iter_mut().filter(|(_, entry)| !entry.is_writing) {
            if entry.until_ms > now_ms {
                next_ms = Some(next_ms.map_or(entry.until_ms, |next| next.min(entry.until_ms)));
            } else if due.len() < most {
                entry.is_writing = true;
                due.push(Job {
                    uid: uid.clone(),
                    pod: entry.pod.clone(),
                    status: entry.status.take(),
                    is_last: entry.is_last,
                });
            }
        }
        (due, next_ms)
    }

    async fn write(&self, job: Job) {
        let problem = match tokio::time::timeout(TIMEOUT, self.send(&job)).await {
            Ok(Ok(())) => None,
            // The pod is already deleted.
            Ok(Err(error)) if error.is_not_found() => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("request timed out".to_owned()),
        };
        let mut waiting = self.waiting.lock();
        // The pod may have been removed meanwhile.
        let Some(entry) = waiting.get_mut(&job.uid) else { return };
        entry.is_writing = false;
        if let Some(problem) = problem {
            tracing::debug!(uid = job.uid, problem, "failed to update pod status; retrying");
            entry.tries += 1;
            entry.until_ms = clock::now_ms() + clock::millis(RETRY_BACKOFF.delay(entry.tries));
            entry.status = entry.status.take().or(job.status);
        } else if entry.status.is_none() && entry.is_last == job.is_last {
            waiting.remove(&job.uid);
        } else {
            entry.tries = 0;
        }
    }

    async fn send(&self, job: &Job) -> Result<(), Error> {
        let metadata = &job.pod.metadata;
        let name = metadata.name.as_deref().unwrap_or_default();
        let Some(uid) = self.mirrors.uid_in_api(&job.pod, &job.uid) else {
            // A static pod without a mirror pod has no object to update.
            return Ok(());
        };
        let namespace = metadata.namespace.as_deref().unwrap_or("default");
        let pods = self.client.namespaced::<Pod>(namespace);
        if let Some(status) = &job.status {
            let patch = patch::patch(&uid, status);
            match pods.patch_status(name, Patch::Strategic(&patch)).await {
                Ok(written) => {
                    // The pod may have been removed meanwhile.
                    if let Some(version) = version(&written).filter(|_| self.waiting.lock().contains_key(&job.uid)) {
                        self.versions.lock().insert(job.uid.clone(), version);
                    }
                }
                // The name now belongs to another pod.
                Err(Error::Api(status)) if status.code == 422 && status.concerns("metadata.uid") => {
                    tracing::debug!(uid, name, "pod was deleted and recreated; dropping its status");
                    return Ok(());
                }
                // Retrying cannot succeed, but the pod can still be deleted.
                Err(Error::Api(status)) if status.code == 422 => {
                    tracing::warn!(uid, error = status.message, "API server rejected the pod status");
                }
                Err(error) => return Err(error),
            }
        }
        if job.is_last {
            match pods.delete(name, &immediately(uid)).await {
                // The uid precondition failed: the name now belongs to another pod.
                Err(Error::Api(status)) if status.code == 409 => {}
                deleted => deleted?,
            }
        }
        Ok(())
    }
}

/// Returns the options that delete the pod with this UID without a grace period.
pub(crate) fn immediately(uid: String) -> DeleteOptions {
    DeleteOptions {
        grace_period_seconds: Some(0),
        ..only_uid(Some(uid))
    }
}

/// Returns a pod's resourceVersion as a number. This API server's versions are numeric.
fn version(pod: &Pod) -> Option<u64> {
    pod.metadata.resource_version.as_ref()?.parse().ok()
}

fn containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.container_statuses,
        &status.init_container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten()
}

/// Returns true unless the pod is Pending without a reason, with all containers in ContainerCreating or PodInitializing.
fn is_urgent(status: &PodStatus) -> bool {
    let is_prepared = |one: &ContainerStatus| {
        let waiting = one.state.as_ref().and_then(|state| state.waiting.as_ref());
        let reason = waiting.and_then(|waiting| waiting.reason.as_deref());
        matches!(reason, Some("ContainerCreating" | "PodInitializing"))
    };
    status.phase.as_deref() != Some("Pending") || status.reason.is_some() || !containers(status).all(is_prepared)
}

/// Returns the ID, restart count and readiness of each container, and whether it is running.
fn instances(status: &PodStatus) -> BTreeMap<&str, (&str, i32, bool, bool)> {
    containers(status)
        .map(|one| {
            let id = one.container_id.as_deref().unwrap_or_default();
            let is_running = one.state.as_ref().is_some_and(|state| state.running.is_some());
            (one.name.as_str(), (id, one.restart_count, one.ready, is_running))
        })
        .collect()
}

/// Returns true if the API server's phase, readiness conditions or container instances differ from the kubelet's.
fn differs(api: &PodStatus, own: &PodStatus) -> bool {
    let conditions = |status: &PodStatus| {
        let mine = ["Ready", "ContainersReady", "Initialized", "PodReadyToStartContainers"];
        mine.map(|name| {
            let mut all = status.conditions.iter().flatten();
            all.find(|one| one.type_ == name).map(|one| one.status.clone())
        })
    };
    api.phase != own.phase || conditions(api) != conditions(own) || instances(api) != instances(own)
}

#[cfg(test)]
mod tests;

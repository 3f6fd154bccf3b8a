//! A pod worker's cache of the CRI sandbox and container statuses, and garbage collection of the pod's dead containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_cri::v1::{ContainerFilter, ContainerState, PodSandboxFilter};
use engenho_cri::{Runtime, RuntimeError, v1};
use engenho_podspec::status::message_source;
use engenho_podspec::{ContainerRecord, POD_UID, container_hash};
use k8s_openapi::api::core::v1::Pod;

use crate::blocking;
use crate::logs;
use crate::pods::containers::{self, PodContainer};
use crate::pods::runtime_status::{ContainerInstance, RuntimeStatus, is_ready};

/// Instances kept per container: the latest, and the one before for `kubectl logs --previous`.
const INSTANCES_MAX: usize = 2;

/// The sandboxes and containers of one pod, as last read from the runtime.
pub(crate) struct RuntimeState {
    runtime: Arc<dyn Runtime>,
    status: RuntimeStatus,
    /// False until the first successful refresh.
    is_known: bool,
    /// True if the runtime may have changed since the last refresh.
    is_stale: bool,
    /// Termination messages of the exited containers, by container ID.
    termination_messages: BTreeMap<String, String>,
}

impl RuntimeState {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self {
            runtime,
            status: RuntimeStatus::default(),
            is_known: false,
            is_stale: true,
            termination_messages: BTreeMap::new(),
        }
    }

    /// Returns the cached status.
    pub(crate) fn status(&self) -> &RuntimeStatus {
        &self.status
    }

    /// Returns the termination messages of the exited containers, by container ID.
    pub(crate) fn termination_messages(&self) -> &BTreeMap<String, String> {
        &self.termination_messages
    }

    /// Returns the container with this ID.
    pub(crate) fn instance(&self, id: &str) -> Option<&ContainerInstance> {
        self.status.containers.iter().find(|instance| instance.status.id == id)
    }

    /// Returns true once the runtime has been read successfully.
    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Returns true if the cache needs a refresh.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Marks the cache for a refresh at the start of the next sync.
    pub(crate) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Returns the IDs of the running containers that were created from a different spec than the one in `pod`.
    pub(crate) fn changed_containers(&self, pod: &Pod) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        for instance in &self.status.containers {
            if instance.state() != ContainerState::ContainerRunning {
                continue;
            }
            let hash = ContainerRecord::read(&instance.status.labels, &instance.status.annotations).hash;
            let differs = |found: PodContainer| container_hash(&found.container) != hash;
            if hash != 0 && containers::find(pod, instance.name()).is_some_and(differs) {
                changed.insert(instance.status.id.clone());
            }
        }
        changed
    }

    /// Reads the pod's sandboxes and containers, and the termination messages of newly exited containers.
    pub(crate) async fn refresh(&mut self, uid: &str) -> Result<(), RuntimeError> {
        self.status = read_status(&*self.runtime, uid, &self.status).await?;
        (self.is_known, self.is_stale) = (true, false);
        for instance in &self.status.containers {
            let id = &instance.status.id;
            if instance.state() == ContainerState::ContainerExited && !self.termination_messages.contains_key(id) {
                let source = message_source(&instance.status);
                let message = blocking::run("termination message read", move || {
                    logs::read_termination_message(&source)
                })
                .await;
                self.termination_messages
                    .insert(id.clone(), message.unwrap_or_default());
            }
        }
        let instances = &self.status.containers;
        self.termination_messages
            .retain(|id, _| instances.iter().any(|instance| instance.status.id == *id));
        Ok(())
    }

    /// Reads one container's status again. [`RuntimeState::refresh`] skips containers whose state is unchanged.
    pub(crate) async fn refresh_container(&mut self, id: &str) -> Result<(), RuntimeError> {
        let status = self.runtime.container_status(id).await?;
        let mut instances = self.status.containers.iter_mut();
        if let Some(instance) = instances.find(|instance| instance.status.id == id) {
            instance.status = status;
        }
        Ok(())
    }

    /// Removes old dead containers with their logs, and the old sandboxes that become empty.
    ///
    /// As with upstream's kubelet, an evicted pod keeps no containers: their writable layers and logs may be what fills
    /// the disk.
    pub(crate) async fn collect_garbage(&mut self, is_evicted: bool) {
        let (dead, unused) = garbage(&self.status, if is_evicted { 0 } else { INSTANCES_MAX });
        for instance in &dead {
            if let Err(error) = remove_container(&*self.runtime, instance).await {
                tracing::debug!(id = instance.status.id, %error, "failed to remove dead container; retrying later");
                return;
            }
        }
        for sandbox in &unused {
            if let Err(error) = self.runtime.remove_pod_sandbox(sandbox).await {
                tracing::debug!(sandbox, %error, "failed to remove old sandbox; retrying later");
                return;
            }
        }
        self.is_stale |= !dead.is_empty() || !unused.is_empty();
    }

    /// Removes stopped containers in order. The last log of each name stays, for log collectors and the restart count.
    pub(crate) async fn remove_for_restart(&self, ids: &[String]) -> Result<(), RuntimeError> {
        for id in ids {
            let Some(instance) = self.instance(id) else { continue };
            match self.runtime.remove_container(id).await {
                Ok(()) | Err(RuntimeError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
            let (log, attempt) = (instance.status.log_path.clone(), instance.attempt());
            let remove = move || logs::remove_earlier(log.as_ref(), attempt);
            if let Some(Err(error)) = blocking::run("earlier container log removal", remove).await {
                tracing::debug!(%error, "failed to remove earlier container logs");
            }
        }
        Ok(())
    }

    /// Removes all containers and sandboxes of a stopped pod.
    pub(crate) async fn remove_all(&self) -> Result<(), RuntimeError> {
        for instance in &self.status.containers {
            remove_container(&*self.runtime, instance).await?;
        }
        for sandbox in &self.status.sandboxes {
            self.runtime.remove_pod_sandbox(&sandbox.id).await?;
        }
        Ok(())
    }
}

/// Returns the dead containers beyond the newest `kept` of each name, and the IDs of the old sandboxes that only they
/// use.
fn garbage(status: &RuntimeStatus, kept: usize) -> (Vec<ContainerInstance>, Vec<String>) {
    let mut dead = Vec::new();
    for (index, instance) in status.containers.iter().enumerate() {
        let newer = status.containers[..index]
            .iter()
            .filter(|other| other.name() == instance.name());
        if !instance.may_run() && instance.state() != ContainerState::ContainerCreated && newer.count() >= kept {
            dead.push(instance.clone());
        }
    }
    let is_used = |sandbox: &v1::PodSandboxStatus| {
        let mut left = status.containers.iter().filter(|instance| !dead.contains(*instance));
        is_ready(sandbox) || left.any(|instance| instance.sandbox == sandbox.id)
    };
    let unused = status.sandboxes.iter().skip(1).filter(|sandbox| !is_used(sandbox));
    let unused = unused.map(|sandbox| sandbox.id.clone()).collect();
    (dead, unused)
}

/// Lists a pod's sandboxes and containers. The statuses in `cached` are reused where the state is unchanged.
async fn read_status(runtime: &dyn Runtime, uid: &str, cached: &RuntimeStatus) -> Result<RuntimeStatus, RuntimeError> {
    let label_selector = BTreeMap::from([(POD_UID.to_owned(), uid.to_owned())]);
    let of_pod = PodSandboxFilter {
        label_selector: label_selector.clone(),
        ..PodSandboxFilter::default()
    };
    let mut current = RuntimeStatus::default();
    for sandbox in runtime.list_pod_sandboxes(Some(of_pod)).await? {
        let is_same = |one: &&v1::PodSandboxStatus| one.id == sandbox.id && one.state == sandbox.state;
        let status = match cached.sandboxes.iter().find(is_same) {
            Some(known) => known.clone(),
            None => match runtime.pod_sandbox_status(&sandbox.id).await {
                Ok(status) => status,
                // The sandbox was removed after it was listed.
                Err(RuntimeError::NotFound(_)) => continue,
                Err(error) => return Err(error),
            },
        };
        current.sandboxes.push(status);
    }
    let of_pod = ContainerFilter {
        label_selector,
        ..ContainerFilter::default()
    };
    for container in runtime.list_containers(Some(of_pod)).await? {
        let is_same = |one: &&ContainerInstance| one.status.id == container.id && one.status.state == container.state;
        let instance = match cached.containers.iter().find(is_same) {
            Some(known) => known.clone(),
            None => match runtime.container_status(&container.id).await {
                Ok(status) => ContainerInstance {
                    sandbox: container.pod_sandbox_id,
                    status,
                },
                Err(RuntimeError::NotFound(_)) => continue,
                Err(error) => return Err(error),
            },
        };
        current.containers.push(instance);
    }
    current.sort();
    Ok(current)
}

/// Removes an exited container and its log.
async fn remove_container(runtime: &dyn Runtime, instance: &ContainerInstance) -> Result<(), RuntimeError> {
    let log = instance.status.log_path.clone();
    match runtime.remove_container(&instance.status.id).await {
        Ok(()) | Err(RuntimeError::NotFound(_)) => {}
        Err(error) => return Err(error),
    }
    if !log.is_empty() {
        let removed = blocking::run("container log removal", move || logs::remove(log.as_ref())).await;
        if let Some(Err(error)) = removed {
            tracing::debug!(%error, "failed to remove container log");
        }
    }
    Ok(())
}

//! Looks at what the runtime has of a pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_cri::v1::{ContainerFilter, ContainerState, PodSandboxFilter};
use engenho_cri::{Runtime, RuntimeError, v1};
use engenho_podspec::POD_UID;
use engenho_podspec::status::message_source;

use super::observed::{Observed, Run, is_ready};
use super::parts;
use super::worker::Worker;
use crate::logs;
use crate::probes::Probed;

/// Runs of a container that are kept: the last one, and the one before it for its log.
const RUNS_MAX: usize = 2;

/// All that a runtime has of the pod with a uid. What is in `before` in the same state is not asked for again.
pub(super) async fn look(runtime: &dyn Runtime, uid: &str, before: &Observed) -> Result<Observed, RuntimeError> {
    let label_selector = BTreeMap::from([(POD_UID.to_owned(), uid.to_owned())]);
    let of_pod = PodSandboxFilter {
        label_selector: label_selector.clone(),
        ..PodSandboxFilter::default()
    };
    let mut observed = Observed::default();
    for sandbox in runtime.list_pod_sandboxes(Some(of_pod)).await? {
        let is_same = |one: &&v1::PodSandboxStatus| one.id == sandbox.id && one.state == sandbox.state;
        let status = match before.sandboxes.iter().find(is_same) {
            Some(known) => known.clone(),
            None => match runtime.pod_sandbox_status(&sandbox.id).await {
                Ok(status) => status,
                // Removed since it was listed.
                Err(RuntimeError::NotFound(_)) => continue,
                Err(error) => return Err(error),
            },
        };
        observed.sandboxes.push(status);
    }
    let of_pod = ContainerFilter {
        label_selector,
        ..ContainerFilter::default()
    };
    for container in runtime.list_containers(Some(of_pod)).await? {
        let is_same = |run: &&Run| run.status.id == container.id && run.status.state == container.state;
        let run = match before.containers.iter().find(is_same) {
            Some(known) => known.clone(),
            None => match runtime.container_status(&container.id).await {
                Ok(status) => Run {
                    sandbox: container.pod_sandbox_id,
                    status,
                },
                Err(RuntimeError::NotFound(_)) => continue,
                Err(error) => return Err(error),
            },
        };
        observed.containers.push(run);
    }
    observed.sort();
    Ok(observed)
}

impl Worker {
    /// Looks at the runtime, reads last words, and probes what runs.
    pub(super) async fn observe(&mut self) -> Result<(), RuntimeError> {
        self.observed = look(&*self.shared.runtime, &self.uid, &self.observed).await?;
        (self.is_observed, self.is_stale) = (true, false);
        for run in &self.observed.containers {
            let id = &run.status.id;
            if run.state() == ContainerState::ContainerExited && !self.messages.contains_key(id) {
                let source = message_source(&run.status);
                let message = tokio::task::spawn_blocking(move || logs::last_words(&source)).await;
                self.messages.insert(id.clone(), message.unwrap_or_default());
            }
        }
        let containers = &self.observed.containers;
        self.messages
            .retain(|id, _| containers.iter().any(|run| run.status.id == *id));
        self.follow_probes();
        Ok(())
    }

    /// Probes the containers that run, and no others.
    pub(super) fn follow_probes(&mut self) {
        let running = self.observed.containers.iter().filter(|run| {
            run.state() == ContainerState::ContainerRunning && self.hooked.as_ref() != Some(&run.status.id)
        });
        let probed = running.filter_map(|run| {
            let found = parts::find(&self.pod, run.name())?;
            let container = &found.container;
            let has_probes = container.startup_probe.is_some()
                || container.liveness_probe.is_some()
                || container.readiness_probe.is_some();
            has_probes.then(|| Probed {
                id: run.status.id.clone(),
                container: found.container.clone(),
                path: found.path,
                started_ms: u64::try_from(run.status.started_at / 1_000_000).unwrap_or_default(),
                before: self.before.get(&run.status.id).copied(),
            })
        });
        let probed: Vec<Probed> = probed.collect();
        let settings = self.shared.settings();
        let own = self.observed.addresses();
        let own = own.iter().filter_map(|ip| ip.parse().ok()).collect::<Vec<_>>();
        let address = settings.sorted(&own).first().or(settings.addresses.first()).copied();
        self.probes.follow(&self.pod, address, probed);
        if self.end.is_some() {
            self.probes.quiet();
        }
    }

    /// Removes runs and sandboxes that nobody will ask for, with their logs.
    pub(super) async fn tidy(&mut self) {
        let (runtime, observed) = (self.shared.runtime.clone(), &self.observed);
        let newer = |place: usize, run: &Run| {
            let before = &observed.containers[..place];
            before.iter().filter(|other| other.name() == run.name()).count()
        };
        // As upstream's kubelet does, free an evicted pod's writable layers and logs at once: they may be what fills the disk.
        let is_evicted = self.is_settled && self.status.reason.as_deref() == Some("Evicted");
        let kept = if is_evicted { 0 } else { RUNS_MAX };
        let old = observed.containers.iter().enumerate().filter(|(place, run)| {
            !run.may_run() && run.state() != ContainerState::ContainerCreated && newer(*place, run) >= kept
        });
        let old: Vec<Run> = old.map(|(_, run)| run.clone()).collect();
        for run in &old {
            if let Err(error) = remove(&runtime, run).await {
                tracing::debug!(id = run.status.id, %error, "an old container is removed later");
                return;
            }
        }
        let is_used = |sandbox: &v1::PodSandboxStatus| {
            let mut left = observed.containers.iter().filter(|run| !old.contains(run));
            is_ready(sandbox) || left.any(|run| run.sandbox == sandbox.id)
        };
        let idle = observed.sandboxes.iter().skip(1).filter(|sandbox| !is_used(sandbox));
        let idle: Vec<String> = idle.map(|sandbox| sandbox.id.clone()).collect();
        for sandbox in &idle {
            if let Err(error) = runtime.remove_pod_sandbox(sandbox).await {
                tracing::debug!(sandbox, %error, "an old sandbox is removed later");
                return;
            }
        }
        self.is_stale |= !old.is_empty() || !idle.is_empty();
    }
}

/// Removes a container that ended, and its log.
pub(super) async fn remove(runtime: &Arc<dyn Runtime>, run: &Run) -> Result<(), RuntimeError> {
    let log = run.status.log_path.clone();
    match runtime.remove_container(&run.status.id).await {
        Ok(()) | Err(RuntimeError::NotFound(_)) => {}
        Err(error) => return Err(error),
    }
    if !log.is_empty() {
        let removed = tokio::task::spawn_blocking(move || logs::remove(log.as_ref())).await;
        if let Ok(Err(error)) = removed {
            tracing::debug!(%error, "a log stays");
        }
    }
    Ok(())
}

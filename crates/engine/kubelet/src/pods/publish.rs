//! Tells how a pod is: to the API, to the rest of the agent, and to the agent after its next start.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use engenho_podspec::Refusal;
use engenho_podspec::resize::Granted;
use engenho_podspec::status::{self, pod_status};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff::Timestamp;

use super::observe::remove;
use super::observed::Run;
use super::worker::{Next, Worker, health_of};
use crate::clock;
use crate::devices::Held;
use crate::handle::{ContainerView, PodView};
use crate::known::Record;
use crate::probes::{Health, Verdict};

/// What is left of a pod is tried to be removed again after so long, milliseconds.
const BURY_RETRY_MS: u64 = 5_000;

impl Worker {
    /// Works out the pod's status, and tells it if it is news.
    pub(super) fn publish(&mut self) {
        let shared = self.shared.clone();
        // Of a pod that comes back with the agent, nothing is known yet beside what was: containers that were not looked for
        // are not gone.
        let is_unseen = !self.is_observed && self.status.container_statuses.is_some();
        let status = if self.is_settled || is_unseen {
            self.status.clone()
        } else {
            self.delay_terminal_phase(self.work_out())
        };
        let is_news = status != self.status;
        if is_news {
            let ran = |status: &PodStatus| status.phase.as_deref() == Some("Running");
            if ran(&status) && !ran(&self.status) && self.before.is_empty() {
                shared.metrics.started_in(self.first_seen.elapsed());
            }
            // The name of a deleted pod may already belong to its successor.
            if !self.order.borrow().is_gone {
                let not_before_ms = if self.end.is_none() { self.coalesce_until_ms } else { 0 };
                shared.statuses.set_after(&self.wanted, status.clone(), not_before_ms);
            }
            self.status = status;
        }
        let containers = self.containers();
        let shown = shared.table.get(&self.uid);
        let is_shown = |view: &Arc<PodView>| {
            view.containers == containers
                && Arc::ptr_eq(&view.granted, &self.pod)
                && view.is_ending == self.end.is_some()
        };
        if is_news || !shown.as_ref().is_some_and(is_shown) {
            let mut pod = Pod::clone(&self.wanted);
            pod.status = Some(self.status.clone());
            let view = PodView {
                pod: Arc::new(pod),
                sandbox: self.observed.ready().map(|sandbox| sandbox.id.clone()),
                containers,
                granted: self.pod.clone(),
                is_ending: self.end.is_some(),
            };
            shared.table.set(&self.uid, view);
        }
    }

    fn work_out(&self) -> PodStatus {
        let settings = self.shared.settings();
        let health = self.probes.health();
        let said = |of: fn(&Health) -> Option<Verdict>| -> BTreeMap<String, bool> {
            let told = health.iter().filter_map(|(id, health)| Some((id.clone(), of(health)?)));
            told.map(|(id, verdict)| (id, verdict == Verdict::Success)).collect()
        };
        // A container whose hook runs is still about to start.
        let containers = self.observed.containers.iter();
        let containers = containers.filter(|run| self.hooked.as_ref() != Some(&run.status.id));
        let mut containers: Vec<&Run> = containers.collect();
        for old in &self.restarting {
            let newest = containers.iter_mut().find(|run| run.name() == old.name());
            if let Some(newest) = newest.filter(|newest| newest.status.id == old.status.id) {
                *newest = old;
            }
        }
        let containers = containers.into_iter();
        pod_status(&status::Observed {
            pod: &self.pod,
            node: &settings,
            runtime: self.shared.runtime_name(),
            sandboxes: &self.observed.sandboxes,
            containers: containers.map(|run| (run.sandbox.as_str(), &run.status)).collect(),
            messages: &self.messages,
            failures: &self.failures,
            started: &said(|health| health.startup),
            ready: &said(|health| health.readiness),
            given: &self.given,
            recursive_read_only: self.shared.facts.borrow().recursive_read_only,
            previous: Some(&self.status),
            failure: self.end.as_ref().and_then(|end| end.failure.as_ref()),
            resize: &self.resize,
            is_finished: self.end.is_some() && !self.observed.is_alive(),
            now: Timestamp::now(),
        })
    }

    fn containers(&self) -> Vec<ContainerView> {
        let view = |run: &Run| ContainerView {
            name: run.name().to_owned(),
            id: run.status.id.clone(),
            attempt: run.attempt(),
            state: run.state(),
            log: PathBuf::from(&run.status.log_path),
        };
        self.observed.containers.iter().map(view).collect()
    }

    /// The node didn't take the pod: it failed, and nothing of it ever ran.
    pub(super) fn refuse(&mut self, refusal: &Refusal) {
        self.shared
            .recorder
            .warning(&self.pod, refusal.reason.clone(), refusal.message.clone());
        let status = status::refused(&self.pod, refusal, Timestamp::now());
        self.shared.statuses.set(&self.wanted, status.clone());
        self.status = status;
        self.is_settled = true;
        self.ends(super::plan::End::default());
    }

    /// Remembers the pod for the agent's next start, if something changed that matters then.
    pub(super) async fn save(&mut self) {
        let shared = &self.shared;
        let ids = shared.ids.lock().get(&self.uid).copied();
        let matters = Saved {
            generation: self.wanted.metadata.generation,
            is_deleted: self.wanted.metadata.deletion_timestamp.is_some(),
            phase: phase_at_end(&self.status),
            health: health_of(&self.status),
            granted: self.granted.clone(),
            given: self.given.clone(),
            ids: ids.map(|range| (range.first, range.length)),
            devices: shared.devices.held(&self.uid),
        };
        if self.saved.as_ref() == Some(&matters) {
            return;
        }
        let mut pod = Pod::clone(&self.wanted);
        pod.status = Some(self.status.clone());
        let record = Record {
            pod,
            granted: matters.granted.clone(),
            given: matters.given.clone(),
            ids: matters.ids,
            devices: matters.devices.clone(),
        };
        let (known, uid) = (shared.known.clone(), self.uid.clone());
        match tokio::task::spawn_blocking(move || known.save(&uid, &record)).await {
            Ok(Ok(())) => self.saved = Some(matters),
            Ok(Err(error)) => tracing::warn!(uid = self.uid, %error, "a pod is not remembered over a restart"),
            Err(_) => {}
        }
    }

    /// The pod ended, and holds nothing of the machine but its logs. They go with it.
    pub(super) async fn finish(&mut self) -> Next {
        self.publish();
        self.is_settled = true;
        let order = self.order.borrow().clone();
        if order.is_gone {
            return self.bury().await;
        }
        self.save().await;
        if order.pod.metadata.deletion_timestamp.is_some() && !self.is_deleted {
            self.is_deleted = true;
            self.shared.statuses.delete(&self.wanted);
        }
        self.tidy().await;
        Next::Rest(None)
    }

    /// Removes all that is left of a pod.
    async fn bury(&mut self) -> Next {
        match self.remove_remains().await {
            Ok(()) => {
                let shared = &self.shared;
                shared.images.forget(&self.uid);
                shared.ids.lock().remove(&self.uid);
                shared.statuses.forget(&self.uid);
                shared.table.remove(&self.uid);
                Next::Gone
            }
            Err(problem) => {
                tracing::info!(uid = self.uid, problem, "something of a pod is removed later");
                self.is_stale = true;
                Next::Rest(Some(clock::now_ms() + BURY_RETRY_MS))
            }
        }
    }

    async fn remove_remains(&self) -> Result<(), String> {
        let runtime = &self.shared.runtime;
        for run in &self.observed.containers {
            remove(runtime, run).await.map_err(|error| error.to_string())?;
        }
        for sandbox in &self.observed.sandboxes {
            runtime
                .remove_pod_sandbox(&sandbox.id)
                .await
                .map_err(|error| error.to_string())?;
        }
        let (files, volumes) = (self.own_files(), &self.shared.volumes);
        let known = self.shared.known.clone();
        let uid = self.uid.clone();
        let removing = tokio::task::spawn_blocking(move || {
            for path in files {
                match std::fs::remove_dir_all(&path) {
                    Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                        return Err(format!("{}: {error}", path.display()));
                    }
                    _ => {}
                }
            }
            known.remove(&uid).map_err(|error| error.to_string())
        });
        removing.await.map_err(|error| error.to_string())??;
        volumes
            .remove_pod_dir(&self.uid)
            .await
            .map_err(|error| error.to_string())
    }

    /// Directories that belong to the pod alone and hold no volumes.
    fn own_files(&self) -> Vec<PathBuf> {
        let settings = self.shared.settings();
        let logs = engenho_podspec::log_directory(&self.context(&settings));
        vec![PathBuf::from(logs), self.shared.pod_dir(&self.uid).join("containers")]
    }
}

/// What matters of a pod's record: it is written when one of these changes.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Saved {
    generation: Option<i64>,
    is_deleted: bool,
    /// If it has ended.
    phase: Option<String>,
    health: BTreeMap<String, Health>,
    granted: Granted,
    given: Granted,
    ids: Option<(u32, u32)>,
    devices: Held,
}

impl Saved {
    /// Of a record that was read.
    pub fn of(record: &Record) -> Self {
        let status = record.pod.status.clone().unwrap_or_default();
        Self {
            generation: record.pod.metadata.generation,
            is_deleted: record.pod.metadata.deletion_timestamp.is_some(),
            phase: phase_at_end(&status),
            health: health_of(&status),
            granted: record.granted.clone(),
            given: record.given.clone(),
            ids: record.ids,
            devices: record.devices.clone(),
        }
    }
}

fn phase_at_end(status: &PodStatus) -> Option<String> {
    let phase = status.phase.clone();
    phase.filter(|phase| phase == "Succeeded" || phase == "Failed")
}

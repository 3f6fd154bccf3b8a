//! The member's side of volume backups. It needs only a node's credentials.

pub(crate) mod duty;
mod exec;
mod orders;
mod pause;
mod peers;
mod relay;
mod session;
mod snapshot;
mod stand_in;
mod state;
mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod volumes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use engenho_client::{Client, Patch};
use engenho_cri::Runtime;
use engenho_mounts::local_path::Inventory;
use engenho_volume_api::backups::{LastBackup, NODE_ANNOTATION, VolumeBackup};
use foundation::finding::{Finding, Findings};
use futures_util::future::{BoxFuture, join_all};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use parking_lot::Mutex;
use revoada_core::MemberId;
use serde_json::json;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::state::State;
use crate::api::{self, ClaimEvents};
use crate::catalog::Source;
use crate::holder::{self, Epoch, Writer};
use crate::job::{Job, Report, Runner};
use crate::orders::Duties;
use crate::orphans::Orphan;
use crate::relay::{Errand, Purpose};
use crate::{BackupConfig, Schedule, Verification, notice, now_ms};

/// Period of the checks for new and deleted volumes.
const PERIOD: Duration = Duration::from_secs(30);
/// An unchanged annotation is written again after this time, because the Node may have been replaced.
const REPUBLISH: Duration = Duration::from_secs(600);
/// The annotations with the records and with the notice.
const KEYS: [&str; 2] = [NODE_ANNOTATION, notice::ANNOTATION];

/// The member's state that changes while backups run.
pub trait Host: Send + Sync {
    /// Returns the cluster's epoch.
    fn epoch(&self) -> Epoch;
    /// Returns whether the leader runs 0.4.0, which gives no orders.
    fn has_old_leader(&self) -> bool;
    /// Returns whether the kubelet has started.
    fn has_kubelet(&self) -> bool;
    /// Returns the directories of a pod's cgroup in the freezer's hierarchy. Fails while the kubelet is down.
    fn freezers(&self, pod_uid: &str) -> Result<Vec<PathBuf>>;
    /// Makes the kubelet ignore the failures of the pod's probes that start before this time has passed.
    fn excuse_probes(&self, pod_uid: &str, time: Duration);
    /// Returns the other control members, with their names.
    fn relays(&self) -> Vec<(MemberId, String)>;
    /// Calls the [`Relay`](crate::relay::Relay) of one of them.
    fn call_relay(&self, relay: MemberId, payload: Bytes, deadline: Duration) -> BoxFuture<'_, Result<Bytes>>;
}

/// The parts of a running member that backups use.
pub struct BackupSetup {
    /// The cluster id.
    pub cluster: String,
    /// Name of the Node.
    pub name: String,
    /// A client with the kubelet's identity.
    pub client: Client,
    /// A client that may list PersistentVolumes and pods.
    pub reader: Client,
    /// The volumes on this machine.
    pub inventory: Inventory,
    /// The kubelet and the membership.
    pub host: Arc<dyn Host>,
    /// The registry of findings.
    pub findings: Arc<Findings>,
}

impl BackupSetup {
    /// Returns a setup whose findings nobody reads.
    pub fn new(
        client: Client,
        reader: Client,
        cluster: String,
        name: String,
        inventory: Inventory,
        host: Arc<dyn Host>,
    ) -> Self {
        Self {
            cluster,
            name,
            client,
            reader,
            inventory,
            host,
            findings: Arc::default(),
        }
    }
}

/// The backup state of a member's volumes.
pub struct VolumeBackups {
    data_dir: PathBuf,
    config: BackupConfig,
    state: Mutex<State>,
    /// The reason to make no backups and leave the state file alone.
    refusal: Option<Finding>,
}

/// Returns the records that the member in `data_dir` has saved. It need not be running.
pub fn saved_records(data_dir: &Path) -> Vec<VolumeBackup> {
    State::load(data_dir)
        .unwrap_or_default()
        .volumes
        .into_values()
        .map(|entry| entry.record)
        .collect()
}

/// Returns the verifications that the member in `data_dir` has saved. It need not be running.
pub fn saved_verifications(data_dir: &Path) -> Vec<Verification> {
    State::load(data_dir).unwrap_or_default().verified
}

impl VolumeBackups {
    /// Loads the saved state.
    pub fn new(data_dir: &Path, config: BackupConfig) -> Self {
        let state = State::load(data_dir);
        Self {
            data_dir: data_dir.to_owned(),
            config,
            refusal: state.as_ref().err().map(|newer| {
                Finding::warning(
                    "BackupsOff",
                    format!("volume backups are off, because {newer}, or remove the file and restart the member"),
                    "",
                )
            }),
            state: Mutex::new(state.unwrap_or_default()),
        }
    }

    /// Returns the record of each claim that has a backup or a schedule.
    pub fn records(&self) -> Vec<VolumeBackup> {
        self.state.lock().records()
    }

    /// Serves backup sessions and follows the leader's orders until `stop`. `runtime` returns `None` while the kubelet is down.
    pub fn run(
        self: Arc<Self>,
        node: BackupSetup,
        runtime: impl Fn() -> Option<Arc<dyn Runtime>> + Send + Sync + 'static,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Service::new(self, node, exec::through(runtime), stop).run()
    }
}

struct Service {
    backups: Arc<VolumeBackups>,
    node: BackupSetup,
    exec: exec::Exec,
    stop: CancellationToken,
    /// The content of the state file.
    saved: AsyncMutex<State>,
    changed: Notify,
    namespaces: Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>,
    orphans: Mutex<Vec<Orphan>>,
    runner: Runner,
}

impl Service {
    fn new(backups: Arc<VolumeBackups>, node: BackupSetup, exec: exec::Exec, stop: CancellationToken) -> Arc<Self> {
        let saved = AsyncMutex::new(backups.state.lock().clone());
        Arc::new(Self {
            backups,
            node,
            exec,
            stop,
            saved,
            changed: Notify::new(),
            namespaces: Mutex::default(),
            orphans: Mutex::default(),
            runner: Runner::default(),
        })
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Some(refusal) = &self.backups.refusal {
                tracing::error!(error = %refusal, "failed to load the state of volume backups");
                self.node.findings.set("volume backups", [refusal.clone()]);
                // Its tasks fail with that reason.
                let tasks = self.stop.run_until_cancelled(Box::pin(self.run_tasks()));
                tokio::join!(Box::pin(self.listen()), tasks);
                return;
            }
            for handle in self.with_state(|state| state.snapshots.clone()) {
                self.stop.run_until_cancelled(self.drop_snapshot(&handle)).await;
            }
            let (sender, duties) = watch::channel(Duties::default());
            let loops: [BoxFuture<'_, ()>; _] = [
                Box::pin(self.follow_node(sender, |node| Duties::of(node).unwrap_or_default())),
                Box::pin(self.follow_volumes(duties.clone())),
                Box::pin(self.run_orders(duties)),
                Box::pin(self.run_tasks()),
                Box::pin(self.publish()),
                Box::pin(self.find_orphans()),
                Box::pin(crate::restore::scratch::sweep(
                    &self.backups.data_dir,
                    &self.node.findings,
                )),
                Box::pin(self.resume_post_hooks()),
            ];
            tokio::join!(
                Box::pin(self.listen()),
                self.stop.run_until_cancelled(Box::pin(self.thaw_leftovers())),
                self.stop.run_until_cancelled(join_all(loops))
            );
        })
    }

    fn with_state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.backups.state.lock())
    }

    async fn run_job(&self, schedule: &Schedule, job: &Job) -> Result<Report> {
        let errand = match job {
            Job::Prune(_, id) => Some(Errand::Prune(id.clone())),
            Job::Check(_, id, scope) => Some(Errand::Check(id.clone(), scope.clone())),
            _ => None,
        };
        if let Some(errand) = errand.filter(|_| schedule.repository.is_relayed()) {
            let location = schedule.repository.location.clone();
            return self.delegate(Purpose::Schedule(location, errand)).await;
        }
        let limit = self.backups.config.timeout;
        let writer = self.as_writer().await?;
        self.runner.run(job, &writer, &schedule.repository, limit).await
    }

    async fn as_writer(&self) -> Result<Writer> {
        let data_dir = self.backups.data_dir.clone();
        let records = self.backups.records().into_iter();
        Ok(Writer {
            cluster: self.node.cluster.clone(),
            epoch: self.node.host.epoch(),
            node: self.node.name.clone(),
            made: records.filter_map(|record| Some(record.last?.id)).collect(),
            namespace_bytes_max: self.backups.config.namespace_bytes_max,
            site: tokio::task::spawn_blocking(move || holder::site(&data_dir)).await??,
        })
    }

    /// Returns the lock of a namespace's sessions. Two claims can share a pod, whose hooks must not interleave.
    fn namespace_lock(&self, namespace: &str) -> Arc<AsyncMutex<()>> {
        let mut locks = self.namespaces.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock: Arc<AsyncMutex<()>> = locks.get(namespace).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(namespace.to_owned(), Arc::downgrade(&lock));
        lock
    }

    /// Writes the state file if it is out of date.
    async fn save(&self) -> Result<()> {
        let mut saved = self.saved.lock().await;
        let current = self.with_state(|state| state.clone());
        if current != *saved {
            let (path, content) = (self.backups.data_dir.join(state::FILE_NAME), current.clone());
            tokio::task::spawn_blocking(move || state::FORMAT.write(&path, &content)).await??;
            *saved = current;
        }
        Ok(())
    }

    /// Changes, saves and publishes the state.
    async fn update(&self, change: impl FnOnce(&mut State) + Send) {
        self.with_state(change);
        let unsaved = self.save().await.err();
        let unsaved = unsaved.map(|error| {
            Finding::warning(
                "BackupStateNotSaved",
                format!("{error:#}"),
                "check the disk of the data directory",
            )
        });
        let failed = self.backups.records().into_iter().filter_map(|record| {
            let message = format!("the latest backup of claim {} failed: {}", record.claim, record.error?);
            Some(
                Finding::warning(
                    "BackupFailed",
                    message,
                    "fix the cause, and run `engenho volume backup`",
                )
                .about("claim", &record.claim),
            )
        });
        let damage = self.with_state(|state| state.damage.clone());
        let damage = damage.filter(|_| self.backups.config.schedule.is_some()).map(|damage| {
            Finding::warning(
                "BackupRepairNeeded",
                format!("volume backups: {damage}"),
                "run `engenho volume check --read-data --repair` on this member",
            )
        });
        self.node
            .findings
            .set("volume backups", unsaved.into_iter().chain(failed).chain(damage));
        self.changed.notify_one();
    }

    /// Records the result of an attempt.
    async fn record(&self, volume: &str, claim: &str, result: Result<LastBackup, String>) {
        self.update(|state| {
            let record = &mut state.entry(&self.node.name, volume, claim, now_ms()).record;
            record.attempt_ms = now_ms();
            match result {
                Ok(last) => (record.last, record.error) = (Some(last), None),
                Err(reason) => record.error = Some(api::shorten(&reason)),
            }
        })
        .await;
    }

    async fn record_failure(&self, source: &Source, reason: String) {
        self.record(&source.volume, &source.claim.to_string(), Err(reason))
            .await;
        // The reason can name the repository, which is not the namespace's business.
        let message = format!("The backup failed; `engenho status` on node {} shows why", source.node);
        self.events(source).record("Warning", "BackupFailed", &message).await;
    }

    fn events<'a>(&'a self, source: &'a Source) -> ClaimEvents<'a> {
        ClaimEvents {
            client: &self.node.client,
            node: &self.node.name,
            claim: &source.claim,
            uid: &source.claim_uid,
        }
    }

    /// Keeps the Node's annotations current. Each period's [`Self::update`] retries a failure.
    async fn publish(&self) {
        let nodes = self.node.client.all::<Node>();
        let mut published = None;
        let mut stale_at = Instant::now();
        loop {
            self.changed.notified().await;
            let values = [self.with_state(|state| state.annotation()), self.notice().encode()];
            if published.is_none() {
                // After a restore of the cluster, the Node has the values of that time.
                let node = api::call("read the Node", nodes.get(&self.node.name)).await.ok();
                published = node.map(|node| KEYS.map(|key| node.annotations().get(key).cloned()));
            }
            let is_empty = values == [None, None];
            if published.as_ref().map_or(is_empty, |published| *published == values)
                && (is_empty || Instant::now() < stale_at)
            {
                continue;
            }
            let patch = json!({"metadata": {"annotations": {KEYS[0]: values[0], KEYS[1]: values[1]}}});
            match api::call("annotate the Node", nodes.patch(&self.node.name, Patch::Merge(&patch))).await {
                Ok(_) => (published, stale_at) = (Some(values), Instant::now() + REPUBLISH),
                // The kubelet has yet to register the Node.
                Err(_) if published.is_none() => {}
                Err(error) => {
                    tracing::warn!(error = %format!("{error:#}"), "failed to publish the state of volume backups")
                }
            }
        }
    }
}

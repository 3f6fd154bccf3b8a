//! The member's side of a restore. It runs on every replica, and ends at once where there is nothing to do.

mod parts;
mod prepare;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_client::Client;
use engenho_images::ImageService;
use engenho_member::api::LocalApi;
use engenho_mounts::local_path::Inventory;
use engenho_points::{Destination, Kit, RecoveryPoints};
use engenho_store::KeyRange;
use engenho_volume_backup::Epoch;
use engenho_volume_backup::cluster::rounds;
use foundation::Backoff;
use foundation::clock::now_ms;
use foundation::failure::{Failure, FailureKind};
use foundation::finding::{Finding, Findings};
use futures_util::future::BoxFuture;
use revoada::{Member, ReplicaPhase};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use self::parts::{Attempts, Pass};
use crate::findings::{Surroundings, findings};
use crate::pending::{Folder, Pending};
use crate::plan;
use crate::record::{self, Part, Record, State, TakeOver};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(300));
/// The wait for the API server of a replica, which starts without a notification.
const SERVER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The longest sleep before the take-over, so that a step of the wall clock delays it little.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// Number of consecutive failures that raise a finding.
const FAILURES_QUIET: u32 = 5;
const SOURCE: &str = "restore";

/// The parts of a member that wait for a pending restore. Each token is cancelled once its part may run.
#[derive(Clone)]
pub struct Gates {
    /// The controllers and the scheduler wait until the objects are adapted.
    pub controllers: CancellationToken,
    /// The kubelet also waits for one attempt at the images, so that no pod fails to pull one.
    pub kubelet: CancellationToken,
}

impl Gates {
    /// Returns gates that are open unless the data directory has a new pending restore.
    pub fn of(data_dir: &std::path::Path) -> Self {
        let gates = Self {
            controllers: CancellationToken::new(),
            kubelet: CancellationToken::new(),
        };
        if !Folder::of(data_dir).is_unreleased() {
            gates.controllers.cancel();
            gates.kubelet.cancel();
        }
        gates
    }
}

/// The task that finishes a restore.
pub struct Restorer {
    /// The member.
    pub member: Member,
    /// Its name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its API server.
    pub local: Arc<LocalApi>,
    /// A client with an administrator's rights.
    pub client: Client,
    /// Its image store.
    pub images: Arc<ImageService>,
    /// Its access to the destination of the setting `backup`.
    pub points: Arc<RecoveryPoints>,
    /// Its local-path volumes.
    pub inventory: Inventory,
    /// False if it has no kubelet.
    pub runs_pods: bool,
    /// The time between two scheduled backups.
    pub backup_interval: Option<Duration>,
    /// Returns the cluster's epoch.
    pub epoch: Box<dyn Fn() -> Epoch + Send + Sync>,
    /// Makes the destination of a kit that of the cluster's settings, unless it is.
    pub store_destination: Box<dyn Fn(Kit) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>,
    /// The gates that it opens.
    pub gates: Gates,
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl Restorer {
    /// Adds the restore's findings, and does this member's share until nothing is left.
    pub fn run(self, registry: Arc<Findings>) -> BoxFuture<'static, ()> {
        Box::pin(self.follow(registry))
    }

    async fn follow(self, registry: Arc<Findings>) {
        let this = Arc::new(self);
        let shown = Arc::downgrade(&this);
        registry.add_check(move || shown.upgrade().and_then(|this| this.findings()).unwrap_or_default());
        let (mut backoff, mut attempts) = (BACKOFF, <[Attempts; 2]>::default());
        loop {
            let server = this.server().await;
            match Box::pin(this.advance(&server, &mut attempts)).await {
                Ok(is_settled) => {
                    backoff.reset();
                    registry.clear(SOURCE);
                    if is_settled {
                        // The check needs it for as long as the member runs.
                        drop(server);
                        return std::future::pending().await;
                    }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::debug!(error, "failed to advance the restore; retrying");
                    if backoff.failures() >= FAILURES_QUIET && this.is_unsettled(&server) {
                        let message = format!("failed to finish the restore ({error})");
                        let remedy = "fix the cause, and it is tried again";
                        registry.set(SOURCE, [Finding::warning("RestoreFailed", message, remedy)]);
                    }
                    drop(server);
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Waits until this member has a replica that serves.
    async fn server(&self) -> Loopback {
        let (mut phase, mut backoff) = (self.member.watch_phase(), SERVER_BACKOFF);
        loop {
            if let Some(server) = self.local.server() {
                return server.loopback();
            }
            let _ = phase.wait_for(|phase| *phase != ReplicaPhase::None).await;
            sleep(backoff.next_delay()).await;
        }
    }

    fn is_unsettled(&self, server: &Loopback) -> bool {
        let read = record::read::<Record>(&server.storage().client().store, &record::record_key());
        !self.gates.controllers.is_cancelled()
            || read.map_or(true, |read| read.is_some_and(|it| !self.is_settled(&it.value)))
    }

    fn is_settled(&self, record: &Record) -> bool {
        record.finished_ms.is_some() && self.take_over(record) == TakeOver::Settled
    }

    fn take_over(&self, record: &Record) -> TakeOver {
        match record.epoch == (self.epoch)() {
            true => record.take_over,
            false => TakeOver::Settled,
        }
    }

    /// Does the work that is due, and waits until there may be more. Returns true once there never will be.
    async fn advance(&self, server: &Loopback, [at_images, at_claims]: &mut [Attempts; 2]) -> Result<bool> {
        // A restore begins a new epoch, so the first one has no record.
        if self.gates.kubelet.is_cancelled() && self.member.membership_view().last_recovery().is_none() {
            return Ok(true);
        }
        let folder = Folder::of(&self.data_dir);
        server.storage().linearize().await?;
        if !self.gates.controllers.is_cancelled() {
            let pending = folder.read()?;
            Box::pin(prepare::prepare(server, &pending, &self.name, (self.epoch)())).await?;
            if !pending.is_drill {
                Box::pin(self.adopt_destination(&pending)).await?;
            }
            self.gates.controllers.cancel();
        }
        let store = &server.storage().client().store;
        let mut changes = store.watch(
            KeyRange::prefix(engenho_backup::pending::key_prefix()),
            store.revision(),
        )?;
        let mut rounds = store.watch(KeyRange::key(storage_key::KUBE_SYSTEM), store.revision())?;
        let mut leadership = self.member.watch_leadership();
        leadership.mark_unchanged();
        let Some(read) = record::read::<Record>(store, &record::record_key())? else {
            return Ok(true);
        };

        let (images, claims) = record::parts(store)?
            .into_iter()
            .map(|read| read.value)
            .partition(Part::is_image);
        let pass = Pass::new(self, server, &read.value);
        let images = async {
            pass.run(images, at_images).await?;
            if !self.gates.kubelet.is_cancelled() {
                folder.release()?;
                self.gates.kubelet.cancel();
            }
            anyhow::Ok(())
        };
        let (images, claims) = tokio::join!(images, pass.run(claims, at_claims));
        drop(pass);
        images.and(claims)?;

        let mut left = record::parts(store)?;
        left.retain(|part| part.value.state != State::Skipped);
        if left.is_empty() {
            blocking(move || folder.remove()).await?;
        }
        let mut due = at_images.next(&left).into_iter().chain(at_claims.next(&left)).min();
        if self.leads() {
            let mut record = read.value.clone();
            if left.is_empty() && record.finished_ms.is_none() {
                record.finished_ms = Some(now_ms());
            } else if !left.iter().any(|part| part.value.is_active()) {
                // A recovery point from before that would lack the claims that are still to come.
                let wait = Box::pin(self.follow_original(&mut record)).await?;
                due = due.into_iter().chain(wait.map(|wait| Instant::now() + wait)).min();
            }
            if record != read.value {
                let key = record::record_key();
                record::change(
                    server.storage(),
                    &key,
                    read.revision,
                    record::put(key.clone(), &record)?,
                )
                .await?;
                return Ok(false);
            }
        }
        if self.is_settled(&read.value) {
            return Ok(true);
        }
        tokio::select! {
            _ = changes.next() => {}
            _ = rounds.next() => {}
            Ok(()) = leadership.changed() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        Ok(false)
    }

    /// Tells the cluster where its backups are now, and which point it has.
    async fn adopt_destination(&self, pending: &Pending) -> Result<()> {
        let kit = self.kit(&pending.repository_id).await?;
        if let Some(summary) = &pending.summary {
            self.points.record_restored(&kit, summary, &pending.point).await?;
        }
        match (self.store_destination)(kit).await {
            // It would never be accepted. The restore needs only the kit, and the next backup reports the old setting.
            Err(error) if matches!(error.kind, FailureKind::Usage | FailureKind::Refused) => {
                tracing::warn!(%error, "failed to store the kit's destination as the setting backup");
                Ok(())
            }
            stored => stored.context("failed to store the kit's destination"),
        }
    }

    /// Takes the repository over once the original cluster has missed a backup. Returns the time until that is known.
    async fn follow_original(&self, record: &mut Record) -> Result<Option<Duration>> {
        if self.take_over(record) == TakeOver::Settled {
            return Ok(None);
        }
        let last = rounds::status(&self.client).await?.last;
        // A person has taken the repository over, or has chosen another. The restored status is older than the point.
        if last.is_some_and(|last| last.point.is_some() && last.time_ms > record.started_ms.max(record.point_ms)) {
            record.take_over = TakeOver::Settled;
        }
        let Some(due_ms) = plan::take_over_ms(record, self.interval_ms()) else {
            return Ok(None);
        };
        if let Some(wait_ms) = due_ms.checked_sub(now_ms()) {
            return Ok(Some(Duration::from_millis(wait_ms + 1).min(SLEEP_MAX)));
        }
        let kit = self
            .points
            .kit()
            .await?
            .filter(|kit| kit.repository_id == record.repository_id);
        let Some(kit) = kit else {
            record.take_over = TakeOver::Settled;
            return Ok(None);
        };
        let writer = self.points.writer().await?;
        let known_ms = record.last_write_ms;
        let later_write_ms = blocking(move || {
            let destination = Destination::open(kit)?;
            let repository = destination.repository();
            let last_ms = plan::last_write_ms(&repository.list_reporting(drop)?, &writer.cluster);
            if last_ms > known_ms {
                return Ok(writer.hold(repository).is_err().then_some(last_ms));
            }
            writer.take_over(repository).map(|()| None)
        });
        match later_write_ms.await? {
            Some(last_ms) => (record.take_over, record.last_write_ms) = (TakeOver::OriginalRuns, last_ms),
            None => {
                rounds::request(&self.client).await?;
                record.take_over = TakeOver::Settled;
            }
        }
        Ok(None)
    }

    /// Returns the kit that the command was given, or on any other member that of the cluster's settings.
    async fn kit(&self, repository_id: &str) -> Result<Kit> {
        if let Some(kit) = Folder::of(&self.data_dir).kit()? {
            return Ok(kit);
        }
        let kit = self.points.kit().await?.context("the setting `backup` is not set")?;
        ensure!(
            kit.repository_id == repository_id,
            "the setting `backup` names another repository"
        );
        Ok(kit)
    }

    fn leads(&self) -> bool {
        self.member.watch_leadership().borrow().is_some()
    }

    /// Returns whether a member has a replica, and so does its share.
    fn is_replica(&self, name: &str) -> bool {
        let view = self.member.membership_view();
        let mut replicas = view.replicas().into_iter();
        replicas.any(|id| view.chain().member(&id).is_some_and(|member| member.name == name))
    }

    fn is_working(&self, name: &str) -> bool {
        let mut members = self.member.status().members.into_iter();
        self.is_replica(name) && members.any(|member| member.name == name && member.state != "dead")
    }

    fn interval_ms(&self) -> Option<u64> {
        u64::try_from(self.backup_interval?.as_millis()).ok()
    }

    fn findings(&self) -> Option<Vec<Finding>> {
        let server = self.local.server()?.loopback();
        let store = &server.storage().client().store;
        let mut record = record::read::<Record>(store, &record::record_key()).ok()??.value;
        record.take_over = self.take_over(&record);
        let parts = Vec::from_iter(record::parts(store).ok()?.into_iter().map(|read| read.value));
        let mut held = std::mem::take(&mut record.held);
        held.retain(|key| {
            server
                .get(key)
                .is_ok_and(|job| job.is_some_and(|job| plan::is_held(&job)))
        });
        let around = Surroundings {
            now_ms: now_ms(),
            interval_ms: self.interval_ms(),
            held,
        };
        Some(findings(&record, &parts, &around))
    }
}

//! A member's service of recovery points: its current kit, its findings, and the handlers of `engenho backup`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_admin::Handlers;
use engenho_apimachinery::storage_key;
use engenho_backup::{Passphrase, Snapshots};
use engenho_client::Client;
use engenho_images::ImageService;
use engenho_member::api::Stores;
use engenho_member::keys::replicas;
use engenho_store::StoreClient;
use engenho_volume_backup::cluster::rounds;
use engenho_volume_backup::{BackupConfig, Host, Schedule, Writer};
use foundation::failure::{Failure, FailureKind, refused};
use foundation::finding::Finding;
use parking_lot::Mutex;
use revoada::calls::{CallTable, Callers, Deferred, Json};
use revoada::{Member, mesh_call};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::calls::{
    AdoptDestination, ConfirmKit, Fingerprint, ForgetPoint, GetKit, GetProgress, ListPoints, Progress, ReadPoint,
    RequestPoint,
};
use crate::child::{self, Absence, Task};
use crate::images::{self, Collector};
use crate::round::{Begun, SCRATCH_DIR};
use crate::state::{Situation, State, step};
use crate::{Kit, Point, Summary};

/// Time limits of a command's child, and of its forwarded call. The admin API has a longer one.
const COMMAND_DEADLINE: Duration = Duration::from_secs(100);
const FORWARD_DEADLINE: Duration = Duration::from_secs(110);

/// A command that needs a replica with the cluster's keys.
#[derive(Serialize, Deserialize)]
enum Command {
    Kit,
    ConfirmKit(Fingerprint),
    List,
    Read(String),
    Forget(ForgetPoint),
    Adopt(AdoptDestination),
}

mesh_call!(Command as Json => Result<Value, Failure> as Json, "points-command", Callers::Control);

/// The inputs of [`RecoveryPoints::new`].
pub struct PointSetup {
    /// This member.
    pub member: Member,
    /// Its name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its settings for backups.
    pub config: BackupConfig,
    /// The file of `s3-credentials-file`.
    pub credentials_file: Option<PathBuf>,
    /// Its replica.
    pub stores: Arc<Stores>,
    /// Saves the cluster's state.
    pub snapshots: Arc<Snapshots>,
    /// Its image store.
    pub images: Arc<ImageService>,
    /// Tells the epoch.
    pub host: Arc<dyn Host>,
    /// An administrator's client.
    pub api: Client,
}

/// Writes recovery points while the member leads, and serves `engenho backup`. Every member has one, because the leader
/// reads the images of all.
pub struct RecoveryPoints {
    pub(crate) setup: PointSetup,
    pub(crate) collector: Collector,
    /// The round that this process has begun last.
    pub(crate) begun: Mutex<Option<Begun>>,
    /// The part of the kit that changes only with a restart; `None` without `backup`, and on a node.
    configured: Option<Kit>,
    started_ms: u64,
}

fn configured_kit(setup: &PointSetup) -> Option<Kit> {
    let schedule = setup.config.schedule.as_ref().filter(|it| it.has_rounds)?;
    let mut kit = Kit::of_settings(&schedule.repository, setup.credentials_file.as_deref()).ok()?;
    if let Some(file) = setup.snapshots.passphrase_file() {
        kit.snapshot_passphrases
            .push(Passphrase::read(file).ok()?.text().to_owned());
    }
    Some(kit)
}

fn as_failure(error: anyhow::Error) -> Failure {
    error.downcast().unwrap_or_else(|error| Failure {
        kind: FailureKind::Failed,
        message: format!("{error:#}"),
    })
}

impl RecoveryPoints {
    /// Creates the service. Blocks.
    pub fn new(setup: PointSetup) -> Self {
        // A crash may have left it. The next round reports it if it cannot be removed.
        let _ = std::fs::remove_dir_all(setup.data_dir.join(SCRATCH_DIR));
        Self {
            collector: Collector {
                member: setup.member.clone(),
                service: Arc::clone(&setup.images),
            },
            begun: Mutex::default(),
            configured: configured_kit(&setup),
            started_ms: setup.member.clock().unix_ms(),
            setup,
        }
    }

    /// Returns the kit for the findings, without the repository's ID and the earlier passphrases. It does not block.
    fn current_kit(&self) -> Option<Kit> {
        let mut kit = self.configured.clone()?;
        let derived = self.setup.snapshots.passphrase_of_keys()?;
        kit.snapshot_passphrases.push(derived.text().to_owned());
        Some(kit)
    }

    pub(crate) fn schedule(&self) -> Result<&Schedule> {
        let schedule = self.setup.config.schedule.as_ref().filter(|it| it.has_rounds);
        schedule.ok_or_else(|| {
            anyhow!("the cluster has no backup destination: run `engenho config set backup=DIR`, or use an s3:// URL")
        })
    }

    pub(crate) fn store(&self) -> Result<StoreClient> {
        let store = self.setup.stores.current().context("this member has no replica")?;
        Ok(StoreClient::new(store, self.setup.member.consensus()))
    }

    /// Returns the record, as far as it holds for a kit's destination.
    fn state_for(&self, kit: &Kit) -> Result<State> {
        Ok(State::load(&self.store()?.store)?.0.at(&kit.address()))
    }

    async fn kit_of_settings(&self) -> Result<Kit> {
        let config = self.schedule()?.repository.clone();
        let file = self.setup.credentials_file.clone();
        Ok(Kit {
            cluster_id: self.setup.member.cluster().to_string(),
            ..spawn_blocking(move || Kit::of_settings(&config, file.as_deref())).await??
        })
    }

    pub(crate) async fn kit_with_passphrases(&self) -> Result<Kit> {
        Ok(Kit {
            snapshot_passphrases: self.setup.snapshots.passphrases().await?.to_lines(),
            ..self.kit_of_settings().await?
        })
    }

    /// Returns the kit for a child, with the ID of the repository that the cluster has used at the destination.
    pub(crate) async fn access(&self) -> Result<Kit> {
        let mut kit = self.kit_of_settings().await?;
        kit.repository_id = self.state_for(&kit)?.repository_id;
        Ok(kit)
    }

    /// Records that the cluster uses the repository with the kit's ID.
    pub(crate) async fn enter(&self, kit: &Kit) -> Result<()> {
        let now_ms = self.setup.member.clock().unix_ms();
        let enter = |state: &mut State| state.enter(&kit.address(), &kit.repository_id, now_ms);
        State::update(&self.store()?, enter).await
    }

    /// Records the point from which `kit` has restored the cluster. Its own state knows only the point before it.
    pub async fn record_restored(&self, kit: &Kit, summary: &Summary, point: &Point) -> Result<()> {
        let now_ms = self.setup.member.clock().unix_ms();
        let record = |state: &mut State| {
            state.enter(&kit.address(), &kit.repository_id, now_ms);
            state.set_last(summary, point);
            // The restore imports them.
            state.lost_images.clear();
        };
        State::update(&self.store()?, record).await
    }

    /// Returns this member as a writer of the repository.
    pub async fn writer(&self) -> Result<Writer> {
        let data_dir = self.setup.data_dir.clone();
        Ok(Writer {
            cluster: self.setup.member.cluster().to_string(),
            epoch: self.setup.host.epoch(),
            node: self.setup.name.clone(),
            site: spawn_blocking(move || engenho_volume_backup::site(&data_dir)).await??,
            ..Writer::default()
        })
    }

    /// Returns the current kit, or `None` without the setting `backup`. It needs a replica with the cluster's keys.
    pub async fn kit(&self) -> Result<Option<Kit>> {
        if self.schedule().is_err() {
            return Ok(None);
        }
        let mut kit = self.kit_with_passphrases().await?;
        kit.repository_id = self.state_for(&kit)?.repository_id;
        if kit.repository_id.is_empty() {
            // The first round has yet to open it.
            kit.repository_id = child::probe(&kit, Absence::Creates).await?.unwrap_or_default();
        }
        Ok(Some(kit))
    }

    /// Returns the last point, as the local replica knows it.
    pub fn last(&self) -> Option<Summary> {
        self.state_for(&self.current_kit()?).ok()?.last
    }

    /// Returns the findings about points and the kit; none without a replica.
    pub fn findings(&self) -> Vec<Finding> {
        self.try_findings().unwrap_or_default()
    }

    fn try_findings(&self) -> Option<Vec<Finding>> {
        let mut kit = self.current_kit()?;
        let state = self.state_for(&kit).ok()?;
        kit.repository_id.clone_from(&state.repository_id);
        let stored = self.setup.stores.current()?.get(storage_key::KUBE_SYSTEM.as_bytes());
        let namespace = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        let status = namespace.map(|it| rounds::Status::of(&it)).unwrap_or_default();
        let ended = status.last.filter(|_| status.location == kit.destination);
        Some(state.findings(&Situation {
            kit: &kit,
            interval: self.schedule().ok()?.interval,
            error: ended.as_ref().and_then(|ended| ended.error.as_deref()),
            running: status.running.as_ref().filter(|_| status.location == kit.destination),
            started_ms: self.started_ms,
            now_ms: self.setup.member.clock().unix_ms(),
        }))
    }

    async fn perform(&self, command: Command) -> Result<Value> {
        let run = async |task| child::run::<Value>(&self.access().await?, task, COMMAND_DEADLINE).await;
        Ok(match command {
            Command::Kit => json!(self.kit().await?),
            Command::ConfirmKit(saved) => {
                json!(State::update(&self.store()?, |state| state.kit = Some(saved.clone())).await?)
            }
            Command::List => run(Task::List).await?,
            Command::Read(id) => run(Task::Read(id)).await?,
            Command::Forget(request) => {
                let forgotten = run(Task::Forget(self.writer().await?, request)).await?;
                let (forgotten, newest): (Summary, Option<Summary>) = serde_json::from_value(forgotten)?;
                let replace = |state: &mut State| {
                    if state.last.as_ref().is_some_and(|last| last.id == forgotten.id) {
                        state.last.clone_from(&newest);
                        state.lacks.clear();
                        state.lost_images.clear();
                    }
                };
                State::update(&self.store()?, replace).await?;
                json!(forgotten)
            }
            Command::Adopt(request) => {
                let mut kit = self.access().await?;
                if request.new_repository {
                    kit.repository_id.clear();
                    kit.repository_id = child::probe(&kit, Absence::Creates).await?.unwrap_or_default();
                }
                if request.take_over {
                    let task = Task::TakeOver(self.writer().await?);
                    kit.repository_id = child::run(&kit, task, COMMAND_DEADLINE).await?;
                }
                json!(self.enter(&kit).await?)
            }
        })
    }

    fn require_control(&self) -> Result<()> {
        let checked = self.setup.member.require_control();
        checked.map_err(|error| refused(error.to_string()))
    }

    /// Runs a command here, or on the first replica that answers.
    async fn dispatch<T: DeserializeOwned>(&self, command: Command) -> Result<T, Failure> {
        let run = async {
            self.require_control()?;
            if self.setup.snapshots.is_possible() {
                return Box::pin(self.perform(command)).await;
            }
            let member = &self.setup.member;
            let mut answer = Err(anyhow!("no voter or standby is reachable: see `engenho status`"));
            for replica in replicas(member) {
                if let Ok(reply) = member.request(replica, &command, FORWARD_DEADLINE).await {
                    answer = reply.map_err(anyhow::Error::from);
                    break;
                }
            }
            answer
        };
        let decoded = run.await.and_then(|reply| Ok(serde_json::from_value(reply)?));
        decoded.map_err(as_failure)
    }

    async fn request_point(&self, _: RequestPoint) -> Result<u64, Failure> {
        let run = async {
            self.require_control()?;
            self.schedule()?;
            rounds::request(&self.setup.api).await
        };
        run.await.map_err(as_failure)
    }

    async fn progress(&self, _: GetProgress) -> Result<Progress, Failure> {
        self.require_control().and(self.schedule()).map_err(as_failure)?;
        let status = rounds::status(&self.setup.api).await.map_err(as_failure)?;
        Ok(Progress {
            running: status.running.map(|it| (it.round.number, step(&it, &status.location))),
            ended: (status.last).map(|it| (it.round.number, it.point.ok_or(it.error.unwrap_or_default()))),
        })
    }

    /// Returns the handlers of the admin API's calls about recovery points.
    pub fn handlers() -> Handlers<Self> {
        let mut handlers = Handlers::<Self>::default();
        handlers.add(Self::request_point);
        handlers.add(Self::progress);
        handlers.add(Self::get_kit);
        handlers.add(Self::confirm_kit);
        handlers.add(Self::list);
        handlers.add(Self::read);
        handlers.add(Self::forget);
        handlers.add(Self::adopt);
        handlers
    }

    async fn get_kit(&self, _: GetKit) -> Result<Option<Kit>, Failure> {
        self.dispatch(Command::Kit).await
    }

    async fn confirm_kit(&self, request: ConfirmKit) -> Result<(), Failure> {
        self.dispatch(Command::ConfirmKit(request.0)).await
    }

    async fn list(&self, _: ListPoints) -> Result<crate::Catalog, Failure> {
        self.dispatch(Command::List).await
    }

    async fn read(&self, request: ReadPoint) -> Result<Point, Failure> {
        self.dispatch(Command::Read(request.0)).await
    }

    async fn forget(&self, request: ForgetPoint) -> Result<Summary, Failure> {
        self.dispatch(Command::Forget(request)).await
    }

    async fn adopt(&self, request: AdoptDestination) -> Result<(), Failure> {
        self.dispatch(Command::Adopt(request)).await
    }

    /// Adds the handlers of the mesh calls.
    pub fn register_calls(table: &mut CallTable, points: &Deferred<Self>) {
        images::register_calls(table, points);
        table.add_deferred(points, |points, _, command: Command| async move {
            match points.setup.snapshots.is_possible() {
                true => Ok(Box::pin(points.perform(command)).await.map_err(as_failure)),
                false => Err("the member has no replica with the cluster's keys".to_owned()),
            }
        });
    }
}

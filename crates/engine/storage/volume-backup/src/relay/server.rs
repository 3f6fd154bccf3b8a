//! The control member's end of a relay. It checks each request against the cluster's objects, and never the node's word.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use engenho_client::Client;
use engenho_volume_api::{Volume, handle_of};
use http::Method;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret};
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::child::{Order, Origin};
use super::plan::{self, Permit};
use super::sessions::{Sessions, Slot};
use super::{Call, Errand, GRANT_ANNOTATION, GRANT_NAMESPACE, Opened, PING_PERIOD, Purpose};
use crate::cluster::TASKS_PATH;
use crate::holder::{self, Writer};
use crate::identity::Expected;
use crate::job::{Job, Launch, Report};
use crate::protocol::QUEUE_DEADLINE;
use crate::service::volumes::source_of;
use crate::task::{self, Assignment, Reply, Step, Work};
use crate::{BackupConfig, ClaimName, Host, api, lineage, now_ms, unix_ms};

/// The mesh RPC with which a node calls a [`Relay`].
pub const METHOD: &str = "backup-relay";

/// Age at which an administrator's Secret no longer allows a restore to start. A killed command leaves it behind.
const GRANT_MS_MAX: u64 = 2 * 3_600_000;
/// Time limit of an administrator's restore, which can be of many claims.
const RESTORE_LIFETIME: Duration = Duration::from_secs(48 * 3600);

#[derive(Debug, thiserror::Error)]
#[error("{0} is not bound to a volume on node {1}: back it up on its own node")]
struct NotHeld(ClaimName, String);

/// Uses the cluster's repositories for the members of the class node.
pub struct Relay {
    cluster: String,
    name: String,
    data_dir: PathBuf,
    config: BackupConfig,
    client: Client,
    host: Arc<dyn Host>,
    sessions: Sessions,
    /// The earliest start of the next prune or check that a node asks for. They delay the backups of others, so each is
    /// followed by a rest of its own length.
    rests: Mutex<BTreeMap<String, Instant>>,
}

impl Relay {
    /// `name` is this member's, and `client` has the identity [`CONTROLLER`](crate::cluster::CONTROLLER).
    pub fn new(
        cluster: String,
        name: String,
        data_dir: &Path,
        config: BackupConfig,
        client: Client,
        host: Arc<dyn Host>,
    ) -> Self {
        Self {
            cluster,
            name,
            data_dir: data_dir.to_owned(),
            config,
            client,
            host,
            sessions: Sessions::default(),
            rests: Mutex::default(),
        }
    }

    /// Ends abandoned sessions, and those whose volume has left the node. Never returns.
    pub async fn expire_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PING_PERIOD).await;
            let mut revoked = Vec::new();
            for (id, node, claim) in self.sessions.backups() {
                let permit = Box::pin(self.permit_backup(&node, &claim, None)).await;
                if permit.is_err_and(|error| error.is::<NotHeld>()) {
                    revoked.push(id);
                }
            }
            self.sessions.expire(&revoked).await;
        }
    }

    /// Handles a call of the member with the name `node`.
    pub async fn answer(&self, node: &str, payload: &Bytes) -> Result<Bytes> {
        match Call::decode(payload)? {
            (Call::Open(purpose, made), _) => {
                let opened = match self.sessions.reserve(node) {
                    Some(slot) => {
                        let opened = Box::pin(self.open(slot, *purpose, made)).await;
                        opened.unwrap_or_else(|error| Opened::Failed((&error).into()))
                    }
                    None => Opened::Busy,
                };
                return Ok(serde_json::to_vec(&opened)?.into());
            }
            (Call::Exchange(id), request) => return self.sessions.exchange(node, id, &request).await,
            (Call::Ping(id), _) => self.sessions.ping(node, id),
            (Call::Close(id), _) => self.sessions.close(node, id).await,
        }
        Ok(Bytes::new())
    }

    async fn open(&self, node: Slot, purpose: Purpose, made: Vec<String>) -> Result<Opened> {
        let data_dir = self.data_dir.clone();
        let writer = Writer {
            cluster: self.cluster.clone(),
            epoch: self.host.epoch(),
            node: self.name.clone(),
            made,
            namespace_bytes_max: self.config.namespace_bytes_max,
            site: tokio::task::spawn_blocking(move || holder::site(&data_dir)).await??,
        };
        match purpose {
            Purpose::Schedule(location, errand) => Box::pin(self.open_schedule(node, &location, errand, writer)).await,
            Purpose::Task(name) => Box::pin(self.open_task(node, &name, writer)).await,
        }
    }

    fn lifetime(&self) -> Duration {
        self.config.timeout.min(RESTORE_LIFETIME) + QUEUE_DEADLINE
    }

    async fn open_schedule(&self, node: Slot, location: &str, errand: Errand, writer: Writer) -> Result<Opened> {
        let config = self.config.schedule.as_ref().map(|schedule| &schedule.repository);
        let config = config.filter(|config| config.location == location && !config.is_relayed());
        let config = config.with_context(|| format!("it has no backup schedule for {location}"))?;
        let run = async |job: Job| {
            let started = Instant::now();
            let is_resting = {
                let mut rests = self.rests.lock();
                rests.retain(|_, end| *end > started);
                let is_resting = rests.contains_key(node.as_str());
                // This stays if the call is cancelled, and the node waits it out.
                rests
                    .entry(String::clone(&node))
                    .or_insert(started + QUEUE_DEADLINE / 2);
                is_resting
            };
            if is_resting {
                return Ok(Opened::Busy);
            }
            let report = self
                .sessions
                .runner
                .run(&job, &writer, config, self.config.timeout)
                .await;
            self.rests
                .lock()
                .insert(String::clone(&node), Instant::now() + started.elapsed());
            anyhow::Ok(Opened::Done(Box::new(report?)))
        };
        let (permit, expected, may_create, lifetime) = match errand {
            Errand::Prune(id) => return run(Job::Prune(config.clone(), id)).await,
            Errand::Check(id, scope) => return run(Job::Check(config.clone(), id, scope)).await,
            Errand::Backup {
                claim,
                expected,
                may_create,
            } => {
                let permit = self.permit_backup(&node, &claim, None).await?;
                (permit, expected, may_create, self.lifetime())
            }
            Errand::Restore(grant) => {
                self.require_grant(&node, &grant).await?;
                (Permit::ReadAll, Expected::default(), false, RESTORE_LIFETIME)
            }
        };
        let launch = Launch::for_schedule(&Job::Relay, config)?;
        let origin = Origin::Schedule {
            config: config.clone(),
            expected,
            may_create,
        };
        let order = Order { origin, permit, writer };
        self.sessions.start(node, launch, &order, lifetime).await
    }

    async fn open_task(&self, node: Slot, name: &str, writer: Writer) -> Result<Opened> {
        let path = format!("{TASKS_PATH}/{}", engenho_controller_runtime::segment(name));
        let reply = api::call("read the task", self.client.request(Method::GET, &path, None)).await?;
        // serde's error could quote a credential.
        let Assignment { access, work, .. } = match serde_json::from_slice(&reply) {
            Ok(Reply::Assigned(assignment)) if assignment.node == *node => *assignment,
            Ok(Reply::Impossible(reason)) => bail!("{reason}"),
            _ => bail!("node {node} has no such task"),
        };
        let permit = match work {
            Work::Backup {
                claim,
                schedule,
                namespace_uid,
                ..
            } => {
                let tags = task::object_tags(&namespace_uid, schedule.as_deref());
                self.permit_backup(&node, &claim, Some(tags)).await?
            }
            Work::Restore { choice, .. } => Permit::Restore(self.cluster.clone(), choice),
            work => {
                let step = Step {
                    access,
                    relayed: None,
                    destination: None,
                    work,
                    writer,
                    data_dir: self.data_dir.clone(),
                    chosen: None,
                };
                let outcome = self.sessions.runner.run_step(&step, self.config.timeout).await?;
                // The node then tries another control member.
                ensure!(!outcome.is_unavailable, outcome.error.unwrap_or_default());
                return Ok(Opened::Done(Box::new(Report {
                    outcome,
                    ..Report::default()
                })));
            }
        };
        let (launch, origin) = if access.is_destination() {
            let config = self
                .config
                .schedule
                .as_ref()
                .map(|schedule| schedule.repository.clone());
            let config = config.context("it has no backup destination")?;
            let launch = Launch::for_schedule(&Job::Relay, &config)?;
            let origin = Origin::Schedule {
                config,
                expected: Expected::default(),
                may_create: false,
            };
            (launch, origin)
        } else {
            (Launch::for_task(&Job::Relay, &access)?, Origin::Object(access))
        };
        let order = Order { origin, permit, writer };
        self.sessions.start(node, launch, &order, self.lifetime()).await
    }

    /// Fails unless the claim is bound to a volume that the node holds.
    async fn permit_backup(&self, node: &str, name: &ClaimName, object_tags: Option<Vec<String>>) -> Result<Permit> {
        let refusal = || NotHeld(name.clone(), node.to_owned());
        let claims = self.client.namespaced::<PersistentVolumeClaim>(&name.namespace);
        let claim = api::call("read the claim", claims.get_opt(&name.name)).await?;
        let claim = Box::new(claim.ok_or_else(refusal)?);
        let volume_name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
        let volume_name = volume_name.filter(|name| !name.is_empty()).ok_or_else(refusal)?;
        let volumes = self.client.all::<PersistentVolume>();
        let volume = api::call("read the PersistentVolume", volumes.get_opt(volume_name)).await?;
        let volume = Box::new(volume.ok_or_else(refusal)?);
        let replicated = match handle_of(&volume) {
            Some(handle) => api::call("read the Volume", self.client.custom::<Volume>("").get_opt(handle)).await?,
            None => None,
        };
        let source = source_of(&self.cluster, node, &volume, name)
            .filter(|source| claim.metadata.uid.as_ref() == Some(&source.claim_uid))
            .filter(|_| plan::holds(node, &volume, replicated.as_ref()));
        Ok(Permit::Backup {
            source: Box::new(source.ok_or_else(refusal)?),
            line: lineage::line_of(&claim, Some(&volume)),
            object_tags,
        })
    }

    /// Fails unless a recent Secret names the node. Whoever can create one there can become an administrator.
    async fn require_grant(&self, node: &str, name: &str) -> Result<()> {
        let secrets = self.client.namespaced::<Secret>(GRANT_NAMESPACE);
        let grant = api::call("read the Secret of the restore", secrets.get_opt(name)).await?;
        let is_valid = grant.is_some_and(|grant| {
            let created_ms = grant.creation_timestamp().map_or(0, |time| unix_ms(time.0));
            grant
                .annotations()
                .get(GRANT_ANNOTATION)
                .is_some_and(|named| named == node)
                && now_ms().abs_diff(created_ms) <= GRANT_MS_MAX
        });
        ensure!(
            is_valid,
            "no administrator has allowed a restore on node {node}: run `engenho volume restore` there"
        );
        Ok(())
    }
}

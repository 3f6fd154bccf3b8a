//! The restore of the claims and images that this member can take. It never replaces data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_admin::images::{ImageEvent, ImageRequest};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_client::Selector;
use engenho_content::Platform;
use engenho_points::{Destination, ImagePart};
use engenho_store::Op;
use engenho_volume_backup::lineage::Catalog;
use engenho_volume_backup::restore::{LocalNode, Presence, Recovery};
use engenho_volume_backup::{ClaimName, uses_claim};
use foundation::Backoff;
use foundation::task::Thread;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::prepare::{changes, commit};
use super::{Restorer, blocking};
use crate::pending::{self, Folder};
use crate::plan;
use crate::record::{self, Part, Read, Record, State, Subject};

/// The delay before this member looks again at a part that it has not finished.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// The longest delay, after a failed transfer. Each attempt may download all of the part.
const TRANSFER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(900));
/// The stack of a command's main thread, on which the same restores run.
const STACK_BYTES: usize = 8 << 20;
/// Maximum length of an error in the store.
const ERROR_CHARS_MAX: usize = 600;

/// The attempts of this member at one kind of part.
#[derive(Default)]
pub(super) struct Attempts(BTreeMap<String, (u32, Instant)>);

impl Attempts {
    /// Returns the time of the next attempt at any of these parts.
    pub(super) fn next(&self, parts: &[Read<Part>]) -> Option<Instant> {
        let known = parts.iter().filter_map(|part| self.0.get(&part.value.key()));
        known.map(|(_, due)| *due).min()
    }
}

/// The open repository.
struct Source {
    destination: Destination,
    catalog: Catalog,
}

/// One pass over the parts. The repository is opened only if there is work, and only once.
pub(super) struct Pass<'a> {
    restorer: &'a Restorer,
    server: &'a Loopback,
    record: &'a Record,
    source: OnceCell<Result<Arc<Source>, String>>,
}

/// The next step for a part.
enum Step {
    Restore,
    /// It needs no restore any more.
    Done,
    Become(State),
    /// Another member is responsible.
    Leave,
}

impl<'a> Pass<'a> {
    pub(super) fn new(restorer: &'a Restorer, server: &'a Loopback, record: &'a Record) -> Self {
        Self {
            restorer,
            server,
            record,
            source: OnceCell::new(),
        }
    }

    /// Attempts each part that is due, the smallest first.
    pub(super) async fn run(&self, mut parts: Vec<Part>, attempts: &mut Attempts) -> Result<()> {
        parts.sort_unstable_by_key(|part| part.bytes);
        for part in parts {
            let key = part.key();
            let (failures, due) = attempts.0.remove(&key).unwrap_or((0, Instant::now()));
            if due > Instant::now() {
                attempts.0.insert(key, (failures, due));
            } else if let Some(backoff) = Box::pin(self.attempt(&key)).await? {
                let failures = failures.saturating_add(1);
                attempts
                    .0
                    .insert(key, (failures, Instant::now() + backoff.delay(failures)));
            }
        }
        Ok(())
    }

    fn read(&self, key: &str) -> Result<Option<Read<Part>>> {
        record::read(&self.server.storage().client().store, key)
    }

    /// Stores a part's state, or removes the part. Returns false if another member has changed it.
    async fn write(&self, read: &Read<Part>, state: Option<State>) -> Result<bool> {
        let (key, mut part) = (read.value.key(), read.value.clone());
        let op = match state {
            None => Op::delete(key.clone()),
            Some(state) if state == part.state => return Ok(true),
            Some(state) => {
                part.was_missing |= matches!(state, State::Running(_) | State::Waiting(_));
                part.state = state;
                record::put(key.clone(), &part)?
            }
        };
        record::change(self.server.storage(), &key, read.revision, op).await
    }

    /// Returns the backoff of the next attempt, or `None` if the part is finished.
    async fn attempt(&self, key: &str) -> Result<Option<Backoff>> {
        let Some(read) = self.read(key)?.filter(|read| read.value.state != State::Skipped) else {
            return Ok(None);
        };
        let own = State::Running(self.restorer.name.clone());
        let step = match &read.value.state {
            State::Running(node) if read.value.state != own && self.restorer.is_working(node) => Ok(Step::Leave),
            _ => Box::pin(self.step(&read.value)).await,
        };
        let state = match step {
            Ok(Step::Restore) => own.clone(),
            Ok(Step::Done) => return Ok((!self.write(&read, None).await?).then_some(BACKOFF)),
            Ok(Step::Leave) => return Ok(Some(BACKOFF)),
            Ok(Step::Become(state)) => state,
            Err(error) => failed(&error),
        };
        if !self.write(&read, Some(state.clone())).await? || state != own {
            return Ok(Some(BACKOFF));
        }
        let restored = Box::pin(self.restore(&read.value.subject)).await;
        let (kind, name) = read.value.title();
        match &restored {
            Ok(()) => tracing::info!(kind, name, "restored a part of the recovery point"),
            Err(error) => tracing::warn!(kind, name, error = %format!("{error:#}"), "failed to restore; retrying"),
        }
        if let Some(read) = self.read(key)?.filter(|read| read.value.state == own) {
            self.write(&read, restored.as_ref().err().map(failed)).await?;
        }
        let is_open = self.source.get().is_some_and(Result::is_ok);
        Ok(restored
            .is_err()
            .then_some(if is_open { TRANSFER_BACKOFF } else { BACKOFF }))
    }

    async fn step(&self, part: &Part) -> Result<Step> {
        let restorer = self.restorer;
        let wait = |machine: String| match restorer.leads() && !matches!(part.state, State::Failed(_)) {
            true => Step::Become(State::Waiting(machine)),
            false => Step::Leave,
        };
        let (claim, uid) = match &part.subject {
            // After a finding, a person may have imported it.
            Subject::Image(image) if !part.is_active() && self.has_image(image).await => return Ok(Step::Done),
            Subject::Image(image) if !image.platform.starts_with(&Platform::host().to_string()) => {
                return Ok(wait(format!("a machine of the platform {}", image.platform)));
            }
            Subject::Image(_) => return Ok(Step::Restore),
            Subject::Claim { .. } if !restorer.runs_pods => return Ok(wait("a machine that runs pods".to_owned())),
            Subject::Claim { claim, uid, .. } => (claim, uid),
        };
        let (local, name, uid) = (self.local_node(), claim.clone(), uid.clone());
        let presence = on_thread(move || Box::pin(async move { local.presence(&name, &uid).await }));
        Ok(match presence.await? {
            Presence::Deleted => Step::Done,
            Presence::Present if part.was_missing => Step::Done,
            Presence::Present => Step::Become(State::Skipped),
            Presence::Elsewhere(node) if restorer.is_replica(&node) => Step::Leave,
            // Only a person's restore gives a volume to a member without a replica.
            Presence::Elsewhere(_) => Step::Done,
            Presence::Missing => match Box::pin(self.unfit_pod(claim)).await? {
                Some(pod) => wait(format!("a machine on which its pod {pod} can run")),
                None => Step::Restore,
            },
        })
    }

    fn local_node(&self) -> LocalNode {
        let restorer = self.restorer;
        LocalNode::with_client(
            restorer.client.clone(),
            &restorer.name,
            &restorer.data_dir,
            restorer.inventory.clone(),
        )
    }

    async fn pods_of(&self, claim: &ClaimName) -> Result<Vec<Pod>> {
        let pods = self.restorer.client.namespaced::<Pod>(claim.namespace());
        let unfinished = Selector::fields("status.phase!=Succeeded,status.phase!=Failed");
        let mut pods = pods.list(&unfinished).await?;
        pods.retain(|pod| uses_claim(pod, claim.name()));
        Ok(pods)
    }

    /// Returns a pod that could not use the claim if this node held its volume.
    async fn unfit_pod(&self, claim: &ClaimName) -> Result<Option<String>> {
        let key = storage_key::namespaced(storage_key::PERSISTENT_VOLUME_CLAIMS, claim.namespace(), claim.name());
        let object = self.server.get(&key)?.unwrap_or_default();
        let volume = object["spec"]["volumeName"].as_str().unwrap_or_default();
        let volume = self
            .server
            .get(&storage_key::cluster_scoped(storage_key::PERSISTENT_VOLUMES, volume))?;
        if volume.is_none_or(|volume| volume["spec"]["nodeAffinity"].is_null()) {
            return Ok(None);
        }
        let node = self.restorer.client.all::<Node>().get(&self.restorer.name).await?;
        let mut pods = self.pods_of(claim).await?.into_iter();
        let unfit = pods.find(|pod| !plan::may_run_on(pod, &node));
        Ok(unfit.and_then(|pod| pod.metadata.name))
    }

    async fn has_image(&self, image: &ImagePart) -> bool {
        let Ok(images) = self.restorer.images.images().await else {
            return false;
        };
        !image.references.is_empty() && image.references.iter().all(|name| images.find(name).is_some())
    }

    async fn source(&self) -> Result<Arc<Source>> {
        let open = async {
            let kit = self.restorer.kit(&self.record.repository_id).await?;
            blocking(move || {
                let destination = Destination::open(kit)?;
                let catalog = Catalog::read(destination.repository())?;
                Ok(Arc::new(Source { destination, catalog }))
            })
            .await
        };
        let opened = self
            .source
            .get_or_init(|| async { open.await.map_err(|error| format!("{error:#}")) });
        opened.await.clone().map_err(anyhow::Error::msg)
    }

    async fn restore(&self, subject: &Subject) -> Result<()> {
        let source = self.source().await?;
        let (claim, id) = match subject {
            Subject::Image(image) => return self.import(source, image.clone()).await,
            Subject::Claim { claim, backup, .. } => (claim, backup),
        };
        let backup = source.catalog.backups.iter().find(|backup| backup.id == *id);
        let backup = backup.with_context(|| format!("the repository no longer has the backup {id:.8}"))?;
        let mut recovery = Recovery::on(self.local_node(), source.destination.shared_repository());
        recovery.set_backup_chosen(true);
        let (name, backup) = (claim.clone(), backup.clone());
        on_thread(move || Box::pin(async move { recovery.restore(&name, &backup, false).await })).await?;
        if let Err(error) = Box::pin(self.wake_pods(claim)).await {
            tracing::debug!(%claim, error = %format!("{error:#}"), "failed to wake the pods of a restored claim");
        }
        Ok(())
    }

    async fn wake_pods(&self, claim: &ClaimName) -> Result<()> {
        let name = claim.to_string();
        let wake = |_: &str, pod: &mut Value| plan::wake_pod(pod, &name);
        let writes = changes(self.server, ("", "pods"), Some(claim.namespace()), wake)?;
        commit(self.server, writes).await
    }

    async fn import(&self, source: Arc<Source>, image: ImagePart) -> Result<()> {
        let folder = Folder::of(&self.restorer.data_dir);
        let (scratch, path) = blocking(move || {
            let scratch = folder.scratch()?;
            let path = source.destination.fetch_image(&image, &scratch)?;
            Ok((scratch, path))
        })
        .await?;
        let updates = engenho_images::admin::work(Arc::clone(&self.restorer.images), ImageRequest::Import(path));
        let last = updates
            .fold(None, |_, update| std::future::ready(Some(update.into_event())))
            .await;
        blocking(move || pending::remove(&scratch)).await?;
        match last {
            Some(ImageEvent::Done(_)) => Ok(()),
            Some(ImageEvent::Failed(failure)) => Err(failure.into()),
            _ => bail!("the import has ended without a result"),
        }
    }
}

/// Runs a future that cannot move between threads, as those of volume restores. Dropping the result cancels it.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> LocalBoxFuture<'static, Result<T>> + Send + 'static,
) -> Result<T> {
    let (runtime, stop) = (Handle::current(), CancellationToken::new());
    let _cancel = stop.clone().drop_guard();
    let (sender, receiver) = oneshot::channel();
    let thread = Thread::isolated("claim restore").stack_size(STACK_BYTES);
    thread.spawn(move || sender.send(runtime.block_on(stop.run_until_cancelled(work()))).is_ok())?;
    receiver.await.ok().flatten().context("the restore was interrupted")?
}

fn failed(error: &anyhow::Error) -> State {
    State::Failed(format!("{error:#}").chars().take(ERROR_CHARS_MAX).collect())
}

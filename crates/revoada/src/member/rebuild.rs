//! Detection of a lost Raft log, and the rebuild of a replica from its peers. ADR 0006 explains why this is safe.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::MemberId;
use revoada_core::command::Command;
use revoada_core::view::is_majority;
use tokio::time::Instant;

use super::Shared;
use super::lifecycle::{LifecycleGuard, Remains, ReplicaLoss};
use crate::raft::codec;
use crate::raft::log_store::LogIdentity;
use crate::raft::replica::ReplicaError;
use crate::raft::state_machine::Reply;
use crate::raft::storage::Storage;
use crate::watermark::Watermark;

/// File that identifies the log that this member last used. It is outside `raft/`, so it survives the loss of that
/// directory.
const MARKER_FILE: &str = "replica.id";

/// Timeout of one attempt to commit the barrier entry.
const BARRIER_DEADLINE: Duration = Duration::from_secs(2);

impl super::Member {
    /// Returns whether this member's replica is lost, or has not caught up since its rebuild.
    pub fn is_rebuilding(&self) -> bool {
        self.shared.is_rebuilding()
    }
}

impl Shared {
    /// Returns the loss of the replica of the current epoch.
    pub(super) fn loss(&self) -> Option<ReplicaLoss> {
        self.lifecycle.loss().filter(|loss| loss.epoch == self.trust.epoch())
    }

    /// Returns whether this member's replica is lost, or has not caught up since its rebuild.
    pub(super) fn is_rebuilding(&self) -> bool {
        self.loss().is_some() || self.running().is_some_and(|replica| !replica.may_vote())
    }

    /// Returns the last index of a log that stays closed because it may be an old copy.
    pub(super) fn copied_index(&self) -> Option<u64> {
        match self.loss()?.remains {
            Remains::Copy { last_index } => Some(last_index),
            Remains::Nothing => None,
        }
    }

    /// Returns whether the other voters can commit without this member.
    pub(super) fn has_rebuild_source(&self) -> bool {
        let membership = self.trust.membership_view();
        let voters = &membership.config().voters;
        is_majority(
            voters,
            &voters.iter().copied().filter(|voter| *voter != self.me).collect(),
        )
    }

    /// Logs and returns the loss of the replica, or returns `None` if no peers could rebuild it.
    fn declare_loss(&self, epoch: u64, reason: &str) -> Option<ReplicaLoss> {
        if !self.has_rebuild_source() {
            return None;
        }
        tracing::error!(%reason, "this replica is lost; it will not vote until it is rebuilt from its peers");
        Some(ReplicaLoss {
            epoch,
            reason: reason.to_owned(),
            since: Instant::now(),
            remains: Remains::Nothing,
        })
    }

    /// Records the loss, so that the role loop rebuilds the replica. Returns the error for the caller that tried to
    /// open it.
    fn lose(&self, guard: &LifecycleGuard<'_>, epoch: u64, reason: String) -> ReplicaError {
        let Some(loss) = self.declare_loss(epoch, &reason) else {
            return ReplicaError::Unrecoverable(reason);
        };
        guard.mark_lost(loss);
        ReplicaError::Lost(reason)
    }
}

/// Opens the files of the replica of `epoch`, if they are the ones that this member last used.
pub(super) async fn open_checked(
    shared: &Shared,
    guard: &LifecycleGuard<'_>,
    epoch: u64,
) -> Result<Storage, ReplicaError> {
    if let Some(loss) = shared.loss().filter(|loss| loss.epoch == epoch) {
        return Err(ReplicaError::Lost(loss.reason));
    }
    let dir = shared.replica_dir(epoch);
    let (log, membership) = (dir.join("log"), shared.trust.membership_view());
    let marker = read_marker(shared, epoch)?;
    // Members that last ran engenho 0.1.0 have no marker, but a voter has always had a log.
    let had_log = !shared.is_recovering() && (marker.is_some() || membership.config().votes(&shared.me));
    #[cfg(feature = "mutations")]
    let (marker, had_log) = if sim_mutation::is("trust-empty-log") {
        (None, false)
    } else {
        (marker, had_log)
    };
    let exists = shared.options.disk.exists(&log);
    if had_log && !exists.map_err(ReplicaError::io("opening", &dir))? {
        return Err(shared.lose(guard, epoch, format!("the Raft log {} is missing", log.display())));
    }
    let storage = match open_storage(shared, &dir).await {
        Err(error) if !shared.is_recovering() => {
            return Err(error.damage().map_or(error, |reason| shared.lose(guard, epoch, reason)));
        }
        opened => opened?,
    };
    let identity = storage.identity()?;
    let cluster = storage
        .machine
        .membership_view()
        .borrow()
        .as_ref()
        .map(|membership| membership.chain().cluster());
    let fault = match (identity, marker) {
        _ if shared.is_recovering() => None,
        _ if cluster.is_some_and(|cluster| cluster != shared.cluster) => {
            Some("has a snapshot of another cluster beside it")
        }
        (Some(identity), _) if identity.member != shared.me => Some("belongs to another member"),
        (None, _) if had_log && storage.is_blank() => Some("is empty"),
        (_, Some(id)) if identity.is_none_or(|identity| identity.id != id) => {
            Some("is not the one that this member used last")
        }
        _ => None,
    };
    if let Some(fault) = fault {
        shared.options.application.close();
        storage.close().await?;
        return Err(shared.lose(guard, epoch, format!("the Raft log {} {fault}", log.display())));
    }
    if !shared.is_recovering() && super::copy::is_marked(shared)? {
        let remains = storage
            .last_index()
            .map_or(Remains::Nothing, |last_index| Remains::Copy { last_index });
        shared.options.application.close();
        storage.close().await?;
        let reason = "the data directory may be an old copy".to_owned();
        tracing::error!("{reason}; this replica will not vote until it is rebuilt from its peers or recovered");
        // Even the only voter waits: its view of the voters is as old as its log.
        guard.mark_lost(ReplicaLoss {
            epoch,
            reason: reason.clone(),
            since: Instant::now(),
            remains,
        });
        return Err(ReplicaError::Lost(reason));
    }
    let id = identity.map_or_else(|| new_id(shared), |identity| identity.id);
    if identity.is_none() {
        storage.set_identity(LogIdentity::new(shared.me, id, 0)).await?;
    }
    if marker != Some(id) {
        write_marker(shared, epoch, id)?;
    }
    Ok(storage)
}

/// Opens the files in `dir` with a new application. The application is closed again if that fails.
pub(super) async fn open_storage(shared: &Shared, dir: &Path) -> Result<Storage, ReplicaError> {
    let options = &shared.options;
    let app = options
        .disk
        .create_dir_all(dir)
        .and_then(|()| options.application.open(dir));
    let app = app.map_err(ReplicaError::io("opening", dir))?;
    let opened = Storage::open(Arc::clone(&options.disk), dir, app, options.log.clone()).await;
    opened.inspect_err(|_| options.application.close())
}

/// Closes the running replica and marks it for a rebuild. The mark survives a restart.
pub(super) async fn discard(shared: &Arc<Shared>, epoch: u64, reason: String) -> Result<(), ReplicaError> {
    let guard = shared.lifecycle.lock().await;
    write_marker(shared, epoch, new_id(shared))?;
    let loss = shared.declare_loss(epoch, &reason);
    super::supervisor::close_locked(shared, &guard, loss).await;
    Ok(())
}

/// Makes one attempt to replace the lost replica with an empty one. Nothing changes on disk unless the other voters
/// have a quorum.
pub(super) async fn attempt(shared: &Arc<Shared>, loss: &ReplicaLoss) -> Result<(), ReplicaError> {
    let Some((index, term)) = commit_barrier(shared, loss.epoch).await else {
        return Ok(());
    };
    let guard = shared.lifecycle.lock().await;
    // A recovery from the copy may have committed the barrier.
    if shared.is_recovering() || shared.loss().is_none_or(|current| current.epoch != loss.epoch) {
        return Ok(());
    }
    let (disk, dir, id) = (&shared.options.disk, shared.replica_dir(loss.epoch), new_id(shared));
    // Write the marker first, so that a crash at any later step leaves a log that does not match it.
    write_marker(shared, loss.epoch, id)?;
    let set_aside = || {
        let aside = dir.with_extension(format!("lost-{id:016x}"));
        if disk.exists(&dir)? {
            disk.rename(&dir, &aside)?;
            disk.sync_dir(dir.parent().unwrap_or(&dir))?;
            tracing::warn!(path = %aside.display(), "moved the old replica aside; delete it once the cluster is healthy");
        }
        Ok(())
    };
    set_aside().map_err(ReplicaError::io("moving the old replica aside", &dir))?;
    let mut storage = open_storage(shared, &dir).await?;
    storage.begin_at_term(term).await?;
    storage.set_identity(LogIdentity::new(shared.me, id, index)).await?;
    // The replica votes only with the barrier, which is above every watermark that peers have seen.
    let watermark = Watermark {
        epoch: loss.epoch,
        index,
        ..shared.watermark().unwrap_or_default()
    };
    let raised = super::copy::raise(shared, watermark, &[]).await;
    raised.map_err(ReplicaError::io("writing the watermarks", &shared.options.dir))?;
    super::copy::clear_mark(shared)?;
    let waited_ms = loss.since.elapsed().as_millis() as u64;
    tracing::warn!(waited_ms, votes_from = index, "rebuilding the replica from its peers");
    guard.clear_loss();
    super::supervisor::start_locked(shared, &guard, storage, loss.epoch)
        .await
        .map(drop)
}

/// Commits an entry that changes nothing, without this member's replica. Returns its index and term.
async fn commit_barrier(shared: &Shared, epoch: u64) -> Option<(u64, u64)> {
    // No leader has term 0, so the entry is fenced and never reaches the application. The response carries its term.
    let command = Command::App {
        request: shared.next_request(),
        fence: Some(0),
        payload: Bytes::new(),
    };
    let proposed = shared.propose_encoded(command.encode().ok()?, epoch, BARRIER_DEADLINE);
    let (index, answer) = proposed.await.ok()?;
    match codec::decode("state machine response", &answer).ok()? {
        Reply::Fenced { term, .. } => Some((index, term)),
        _ => None,
    }
}

fn new_id(shared: &Shared) -> u64 {
    let mut id = [0; 8];
    shared.options.entropy.fill(&mut id);
    u64::from_le_bytes(id)
}

fn marker_path(shared: &Shared) -> PathBuf {
    shared.options.dir.join(MARKER_FILE)
}

/// Encodes the marker: the log's id, then a checksum that also covers the member and the epoch.
fn marker(member: MemberId, epoch: u64, id: u64) -> Vec<u8> {
    let fields = codec::encode(&(member, epoch, id));
    [
        &id.to_le_bytes()[..],
        &blake3::derive_key("engenho 2026 replica id v1", &fields),
    ]
    .concat()
}

/// Reads the log id from the marker. Returns `None` if the marker is missing, damaged, or belongs to another member or
/// epoch.
fn read_marker(shared: &Shared, epoch: u64) -> Result<Option<u64>, ReplicaError> {
    let path = marker_path(shared);
    let raw = match revoada_log::read_file(&*shared.options.disk, &path, 64) {
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => None,
        read => read.map_err(ReplicaError::io("reading", &path))?,
    };
    let raw = raw.unwrap_or_default();
    let id = raw.first_chunk().map(|id| u64::from_le_bytes(*id));
    Ok(id.filter(|id| raw == marker(shared.me, epoch, *id)))
}

fn write_marker(shared: &Shared, epoch: u64, id: u64) -> Result<(), ReplicaError> {
    let path = marker_path(shared);
    revoada_log::write_file(&*shared.options.disk, &path, &marker(shared.me, epoch, id))
        .map_err(ReplicaError::io("writing", &path))
}

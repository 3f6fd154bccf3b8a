//! Disaster recovery from permanent quorum loss: one survivor continues as the only voter, in a new epoch that fences
//! the lost members.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use revoada_core::chain::{Event, sign_recover};
use revoada_core::command::MeshCommand;
use revoada_core::state::MeshOutcome;
use revoada_core::view::Liveness;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::supervisor::close_locked;
use super::{Member, Shared};
use crate::raft::replica::{Replica, ReplicaError};

/// Time that the sole voter may take to elect itself and commit the recovery.
const DEADLINE: Duration = Duration::from_secs(30);

/// Interval at which the sole voter checks whether it leads. Its election takes one fsync.
const ELECTION_POLL: Duration = Duration::from_millis(10);

/// Error starting or completing a recovery.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The cluster has a quorum, so no recovery is needed.
    #[error(
        "the cluster has a quorum: nothing is lost; use `engenho expel` to remove a dead member, \
         with --disk-is-safe if its disk is destroyed or still yours"
    )]
    HasQuorum,
    /// This member has no replica, and so no state to recover from.
    #[error("this member has no replica: run `engenho recover` on a voter or standby that survived")]
    NoReplica,
    /// Other members do not accept a recovery by a witness.
    #[error("a witness cannot recover the cluster: run `engenho recover` on a control member that survived")]
    Witness,
    /// Another survivor has more log entries.
    #[error(
        "{name} is alive and holds {behind} entries more than this member: run `engenho recover` there, \
         or repeat with --force to discard those entries"
    )]
    Behind {
        /// Name of that survivor.
        name: String,
        /// Number of entries that this member lacks.
        behind: u64,
    },
    /// Rewriting the replica failed.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The recovery could not be committed.
    #[error("the recovery was refused: {0}")]
    Refused(String),
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
}

impl Member {
    /// Returns the members that a recovery from this member would keep, and those that it would fence. Fails if the
    /// cluster has a quorum.
    pub fn recovery_plan(&self, force: bool) -> Result<(Vec<MemberId>, Vec<MemberId>), RecoverError> {
        let shared = &self.shared;
        let (mine, last_index) = match shared.running().map(|replica| replica.status()) {
            Some(status) => (status.applied_index(), status.last_log_index.unwrap_or(0)),
            None => shared
                .copied_index()
                .map(|index| (index, index))
                .ok_or(RecoverError::NoReplica)?,
        };
        if shared.is_restricted_witness() {
            return Err(RecoverError::Witness);
        }
        let membership = shared.trust.membership_view();
        let peer_states = shared.gossip.peer_states().borrow().clone();
        // A suspect member does not count as lost.
        let is_lost = |id: &MemberId| {
            let liveness = peer_states
                .get(id)
                .map(|peer_state| peer_state.liveness)
                .unwrap_or_default();
            *id != shared.me && matches!(liveness, Liveness::Dead { .. } | Liveness::Unknown)
        };
        let voters = &membership.config().voters;
        let is_rebuilding = |id: &MemberId| {
            peer_states
                .get(id)
                .is_some_and(|peer_state| peer_state.heartbeat.rebuilding)
        };
        // A witness that is ahead and cannot hand over its entries neither votes for this member nor leads.
        let is_stuck = |id: &MemberId| {
            let is_ahead = peer_states
                .get(id)
                .is_some_and(|peer_state| peer_state.heartbeat.applied > mine);
            is_ahead && !shared.is_trusted(id) && shared.leader_hint().is_none()
        };
        if voters
            .iter()
            .filter(|id| is_lost(id) || is_rebuilding(id) || is_stuck(id))
            .count()
            * 2
            < voters.len()
        {
            return Err(RecoverError::HasQuorum);
        }
        if !force {
            for (id, peer_state) in peer_states
                .iter()
                .filter(|(id, peer_state)| **id != shared.me && peer_state.liveness.is_alive())
            {
                // A copy reports its whole log, and not only the applied part.
                let mine = if peer_state.heartbeat.copied {
                    last_index.max(mine)
                } else {
                    mine
                };
                if peer_state.heartbeat.applied > mine {
                    let name = membership
                        .chain()
                        .member(id)
                        .map_or_else(|| id.short(), |member| member.name.clone());
                    return Err(RecoverError::Behind {
                        name,
                        behind: peer_state.heartbeat.applied - mine,
                    });
                }
            }
        }
        let (lost, keep) = membership.members().into_iter().partition(is_lost);
        Ok((keep, lost))
    }

    /// Performs the recovery: rewrites the replica with this member as the only voter, and commits a signed block that
    /// starts the new epoch. Live members stay admitted and follow; all others are permanently fenced.
    pub fn recover(&self, force: bool) -> BoxFuture<'_, Result<u64, RecoverError>> {
        Box::pin(async move {
            let (keep, lost) = self.recovery_plan(force)?;
            let shared = &self.shared;
            tracing::warn!(keep = keep.len(), lost = lost.len(), "recovering from quorum loss");
            let from_epoch = shared.trust.membership_view().version().epoch;
            // From here on, a restart after a crash resumes the recovery: a sole voter must never serve in the old
            // epoch.
            let path = intent_path(shared);
            plan_recovery(&*shared.options.disk, &shared.options.dir, from_epoch, keep.clone())
                .map_err(|source| RecoverError::Io { path, source })?;
            execute(shared, RecoveryIntent { from_epoch, keep }).await
        })
    }
}

const INTENT_FILE: &str = "recovering.json";

/// Maximum size of the intent file.
const INTENT_BYTES_MAX: u64 = 1024 * 1024;

/// The decision to recover, persisted until the recovery completes.
#[derive(Serialize, Deserialize)]
struct RecoveryIntent {
    from_epoch: u64,
    keep: Vec<MemberId>,
}

pub(super) fn intent_path(shared: &Shared) -> PathBuf {
    shared.options.dir.join(INTENT_FILE)
}

/// Persists the decision to recover. A member that finds it at startup performs the recovery.
pub(crate) fn plan_recovery(
    disk: &dyn revoada_log::Disk,
    data_dir: &Path,
    from_epoch: u64,
    keep: Vec<MemberId>,
) -> std::io::Result<()> {
    let raw = serde_json::to_vec(&RecoveryIntent { from_epoch, keep })?;
    revoada_log::write_file(disk, &data_dir.join(INTENT_FILE), &raw)
}

/// Completes a recovery that a restore planned, or that was interrupted.
pub(super) async fn resume(shared: &Arc<Shared>) -> Result<u64, RecoverError> {
    let path = intent_path(shared);
    let raw = revoada_log::read_file(&*shared.options.disk, &path, INTENT_BYTES_MAX)
        .map_err(|source| RecoverError::Io {
            path: path.clone(),
            source,
        })?
        .unwrap_or_default();
    let intent: RecoveryIntent = serde_json::from_slice(&raw)
        .map_err(|error| RecoverError::Refused(format!("{} is damaged: {error}", path.display())))?;
    tracing::info!("completing a pending restore or recovery");
    execute(shared, intent).await
}

/// Performs the recovery. Every step is idempotent, so it can be repeated after a crash.
async fn execute(shared: &Arc<Shared>, intent: RecoveryIntent) -> Result<u64, RecoverError> {
    shared.lifecycle.set_recovering(true);
    let done = steps(shared, intent).await;
    shared.lifecycle.set_recovering(false);
    done
}

async fn steps(shared: &Arc<Shared>, intent: RecoveryIntent) -> Result<u64, RecoverError> {
    let epoch = intent.from_epoch + 1;
    let (old, new) = (shared.replica_dir(intent.from_epoch), shared.replica_dir(epoch));
    // The lock prevents other tasks from opening or closing the replica.
    let guard = shared.lifecycle.lock().await;
    close_locked(shared, &guard, None).await;
    guard.clear_loss();
    let disk = &shared.options.disk;
    let io = |path: &Path| {
        let path = path.to_path_buf();
        move |source| RecoverError::Io { path, source }
    };
    if !disk.exists(&new).map_err(io(&new))? {
        rewrite(shared, &old).await?;
        let replica = super::supervisor::open_locked(shared, &guard, intent.from_epoch).await?;
        begin_epoch(shared, &replica, &intent, epoch).await?;
        close_locked(shared, &guard, None).await;
        disk.rename(&old, &new).map_err(io(&old))?;
        let parent = new.parent().unwrap_or(&new);
        disk.sync_dir(parent).map_err(io(parent))?;
    }
    let replica = super::supervisor::open_locked(shared, &guard, epoch).await?;
    drop(guard);
    let mut membership = replica.machine.membership_view();
    let reached = membership.wait_for(|membership| {
        membership
            .as_ref()
            .is_some_and(|membership| membership.version().epoch >= epoch)
    });
    match tokio::time::timeout(DEADLINE, reached).await {
        Ok(Ok(membership)) => {
            if let Some(membership) = membership.as_ref() {
                shared.trust.accept(Arc::clone(membership));
            }
        }
        _ => {
            return Err(RecoverError::Refused(
                "the rewritten replica did not reach its new epoch within 30 s".into(),
            ));
        }
    }
    let path = intent_path(shared);
    shared
        .trust
        .save()
        .map_err(|error| RecoverError::Refused(error.to_string()))?;
    super::copy::clear_mark(shared)?;
    disk.remove(&path).map_err(io(&path))?;
    disk.sync_dir(&shared.options.dir).map_err(io(&shared.options.dir))?;
    Ok(epoch)
}

async fn rewrite(shared: &Arc<Shared>, dir: &Path) -> Result<(), RecoverError> {
    let mut storage = super::rebuild::open_storage(shared, dir).await?;
    let rewritten = storage.rewrite_as_sole_voter(shared.me, shared.unix_ms()).await;
    shared.options.application.close();
    rewritten?;
    Ok(storage.close().await?)
}

/// Waits for the sole voter to elect itself, and commits the signed block unless an earlier attempt did.
async fn begin_epoch(
    shared: &Arc<Shared>,
    replica: &Replica,
    intent: &RecoveryIntent,
    epoch: u64,
) -> Result<(), RecoverError> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let membership = replica.machine.membership_view().borrow().clone();
        if let Some(membership) = &membership
            && membership.version().epoch >= epoch
        {
            shared.trust.accept(Arc::clone(membership));
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(RecoverError::Refused(
                "the sole voter did not commit the recovery within 30 s".into(),
            ));
        }
        // The signature covers the chain head, so this member must be the leader and have applied all earlier entries.
        let leads = replica.leader() == Some(shared.me)
            && super::propose::read_index_at(shared, replica, Duration::from_secs(1))
                .await
                .is_ok();
        let Some(membership) = membership.filter(|_| leads) else {
            tokio::time::sleep(ELECTION_POLL).await;
            continue;
        };
        let Event::Recover {
            epoch,
            survivor,
            keep,
            signature,
        } = sign_recover(&shared.options.key, membership.chain(), intent.keep.iter().copied())
        else {
            return Err(RecoverError::Refused("failed to sign the recovery".into()));
        };
        let command = MeshCommand::Recover {
            epoch,
            survivor,
            keep,
            signature,
        };
        match shared.propose_mesh(command, Duration::from_secs(5)).await {
            // The state changed after signing. The next attempt signs the newer state.
            Ok(MeshOutcome::Refused(refusal)) => {
                tracing::warn!(%refusal, "the recovery block was rejected; signing it again");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "failed to commit the recovery; retrying"),
        }
    }
}

//! Replicas whose files may be an old copy. Such a replica stays closed until it is rebuilt, or the cluster is recovered
//! from it. The layer above detects copied files, and [`crate::watermark`] detects rollbacks.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_log::Disk;
use tokio::time::Instant;

use super::{Member, MemberOptions, Shared};
use crate::gossip::HeartbeatPayload;
use crate::raft::replica::{Replica, ReplicaError};
use crate::watermark::{Watermark, Watermarks, is_rolled_back};

const TICK: Duration = Duration::from_secs(1);

/// Minimum interval between writes of the watermarks, unless a member has started.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout of one attempt to learn the leader's commit index.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);

fn mark_path(data_dir: &Path) -> PathBuf {
    data_dir.join("raft").join("copied")
}

/// Records that a data directory may be an old copy, before its member starts.
pub fn mark_copied(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    revoada_log::write_file(disk, &mark_path(data_dir), &[])
}

pub(super) fn is_marked(shared: &Shared) -> Result<bool, ReplicaError> {
    let path = mark_path(&shared.options.dir);
    let exists = shared.options.disk.exists(&path);
    exists.map_err(ReplicaError::io("checking for a copy", &path))
}

pub(super) fn clear_mark(shared: &Shared) -> Result<(), ReplicaError> {
    if !is_marked(shared)? {
        return Ok(());
    }
    let disk = &shared.options.disk;
    let path = mark_path(&shared.options.dir);
    let removed = disk.remove(&path);
    let synced = removed.and_then(|()| disk.sync_dir(path.parent().unwrap_or(&path)));
    synced.map_err(ReplicaError::io("removing the mark of a copy", &path))
}

impl Member {
    /// Like [`mark_copied`], for a running member. Closes its replica, and halts the member if the mark cannot be stored.
    pub fn mark_copied(&self) -> BoxFuture<'_, Result<(), ReplicaError>> {
        Box::pin(distrust(&self.shared))
    }
}

/// Marks and closes the replica. The role loop finds the mark when it opens the replica again.
async fn distrust(shared: &Arc<Shared>) -> Result<(), ReplicaError> {
    let guard = shared.lifecycle.lock().await;
    let options = &shared.options;
    let marked = mark_copied(&*options.disk, &options.dir);
    let marked = marked.map_err(ReplicaError::io("marking the replica as a copy", &options.dir));
    if let Err(error) = &marked {
        shared.halt(error.to_string());
    }
    super::supervisor::close_locked(shared, &guard, None).await;
    marked
}

/// The watermarks that are on disk.
pub(crate) struct StoredWatermarks {
    pub(super) current: Arc<Mutex<Watermarks>>,
    saving: tokio::sync::Mutex<()>,
}

impl StoredWatermarks {
    pub(super) fn load(options: &MemberOptions) -> Self {
        let loaded = Watermarks::load(&*options.disk, &options.dir, options.key.member_id());
        Self {
            current: Arc::new(Mutex::new(loaded)),
            saving: tokio::sync::Mutex::default(),
        }
    }
}

impl Shared {
    /// Returns this replica's watermark.
    pub(super) fn watermark(&self) -> Option<Watermark> {
        self.watermarks.current.lock().own
    }

    /// Returns the peers that gossip a lower watermark than before, each with the earlier one.
    pub(super) fn rolled_back_peers(&self) -> Vec<(MemberId, Watermark)> {
        let epoch = self.trust.epoch();
        let peer_states = self.gossip.peer_states().borrow().clone();
        let gossiped = |id: &MemberId| peer_states.get(id).and_then(|state| state.heartbeat.watermark);
        let stored = self.watermarks.current.lock();
        let seen = stored.seen.iter().map(|(id, seen)| (*id, *seen));
        seen.filter(|(id, seen)| is_rolled_back(gossiped(id), Some(*seen), epoch))
            .collect()
    }

    /// Returns the heartbeats of the other members of this epoch. Two restores can start epochs of the same number.
    fn heartbeats_of_epoch(&self) -> Vec<(MemberId, HeartbeatPayload)> {
        let membership = self.trust.membership_view();
        let recovered_ms = membership.last_recovery().map(|block| block.proposed_ms);
        let peer_states = self.gossip.peer_states().borrow().clone();
        let peers = peer_states.iter().filter(|(id, state)| {
            // A witness's claims about recoveries are dropped.
            let is_same = state.heartbeat.recovered_ms == recovered_ms || !self.is_trusted(id);
            **id != self.me
                && state.heartbeat.watermark.is_some()
                && state.heartbeat.epoch == self.trust.epoch()
                && is_same
        });
        peers.map(|(id, state)| (*id, state.heartbeat.clone())).collect()
    }
}

/// Raises this replica's watermark and those of `peers`, on disk first.
pub(super) async fn raise(shared: &Shared, own: Watermark, peers: &[(MemberId, Watermark)]) -> io::Result<()> {
    let _saving = shared.watermarks.saving.lock().await;
    let before = shared.watermarks.current.lock().clone();
    let mut next = before.clone();
    next.own = next.own.max(Some(own));
    for (id, mark) in peers {
        let seen = next.seen.entry(*id).or_default();
        *seen = (*seen).max(*mark);
    }
    let membership = shared.trust.membership_view();
    next.seen.retain(|id, _| membership.chain().member(id).is_some());
    if next == before {
        return Ok(());
    }
    let disk = Arc::clone(&shared.options.disk);
    let dir = shared.options.dir.clone();
    let me = shared.me;
    let saved = crate::blocking::run(move || next.save(&*disk, &dir, me).map(|()| next)).await;
    *shared.watermarks.current.lock() = saved.map_err(io::Error::other)??;
    Ok(())
}

/// Stores watermarks, and closes the replica if a peer has seen a higher one of it. Runs until the member stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut recorder = Recorder {
        starts: shared.watermark().map_or(0, |own| own.starts) + 1,
        commit_index: None,
        saved: None,
    };
    let mut peer_states = shared.gossip.peer_states();
    let watch = async {
        while peer_states.changed().await.is_ok() {
            if shared.running().is_some() && !shared.is_recovering() && is_accused(&shared) {
                tracing::error!("another member has seen a later state of this replica, so its disk was rolled back");
                // A failure has halted the member.
                let _ = distrust(&shared).await;
            }
        }
    };
    let record = async {
        loop {
            shared.rounds.every(TICK).await;
            if let Some(replica) = shared.running().filter(|_| !shared.is_recovering()) {
                recorder.record(&shared, &replica).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = shared.stop.cancelled() => {}
        () = watch => {}
        () = record => {}
    }
}

/// Returns whether a control member reports a higher watermark of this member than it has.
fn is_accused(shared: &Shared) -> bool {
    let peer_states = shared.gossip.peer_states().borrow().clone();
    if peer_states.values().all(|state| state.heartbeat.rolled_back.is_empty()) {
        return false;
    }
    let heartbeats = shared.heartbeats_of_epoch();
    let trusted = heartbeats.iter().filter(|(id, _)| shared.is_trusted(id));
    let mut reports = trusted.flat_map(|(_, heartbeat)| &heartbeat.rolled_back);
    reports.any(|(id, seen)| *id == shared.me && is_rolled_back(shared.watermark(), Some(*seen), shared.trust.epoch()))
}

struct Recorder {
    /// The number of this start.
    starts: u64,
    /// The first commit index that a quorum has confirmed since this start. Starts without a quorum must not raise the
    /// watermark, because that would hide a rollback.
    commit_index: Option<u64>,
    /// The time of the last write, and the number of starts of each peer then.
    saved: Option<(Instant, Vec<(MemberId, u64)>)>,
}

impl Recorder {
    async fn record(&mut self, shared: &Arc<Shared>, replica: &Replica) {
        // A lone replica has nobody to tell.
        if replica.config().members().len() < 2 || !replica.may_vote() {
            return;
        }
        if self.commit_index.is_none() && replica.leader().is_some() {
            self.commit_index = shared.requests.reads.index(shared, CONFIRM_DEADLINE).await.ok();
        }
        let own = Watermark {
            epoch: replica.epoch,
            index: replica.status().applied_index(),
            starts: self.starts,
        };
        if self.commit_index.is_none_or(|committed| own.index < committed) {
            return;
        }
        let heartbeats = shared.heartbeats_of_epoch().into_iter();
        let peers = Vec::from_iter(heartbeats.filter_map(|(id, heartbeat)| Some((id, heartbeat.watermark?))));
        let starts = Vec::from_iter(peers.iter().map(|(id, mark)| (*id, mark.starts)));
        if matches!(&self.saved, Some((at, known)) if at.elapsed() < SAVE_INTERVAL && *known == starts) {
            return;
        }
        self.saved = Some((Instant::now(), starts));
        if let Err(error) = raise(shared, own, &peers).await {
            tracing::debug!(%error, "failed to store the watermarks; retrying");
        }
    }
}

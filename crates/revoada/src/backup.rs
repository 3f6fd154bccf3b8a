//! Backup and restore of the replicated state: export from a running or stopped member, and import into a new data
//! directory.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::MemberId;
use revoada_core::consensus::{Application, ApplicationSnapshot, Consensus, LogPosition};
use revoada_log::{Disk, LogOptions, SnapshotStore};

use crate::member::{MEMBER_FILE, Member, MemberTrust, SupersededFiles, replica_dir};
use crate::membership::MembershipView;
use crate::raft::replica::ReplicaError;
pub use crate::raft::salvage::Salvaged;
pub use crate::raft::state_snapshot::StateSnapshot;
use crate::raft::storage::{Replay, Storage};
use crate::superseded::{Revocation, Superseded};

/// Time that an export waits for this replica to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(10);

impl Member {
    /// Returns this replica's state, and whether it has every write that was acknowledged before the call. Returns
    /// `None` without a replica, or while the replica is being rebuilt.
    pub async fn export_state(&self) -> Option<(StateSnapshot, bool)> {
        let replica = self.shared.running().filter(|replica| replica.may_vote())?;
        let is_current = self.consensus().read_index(CATCH_UP).await.is_ok();
        Some((replica.machine.capture(), is_current))
    }
}

/// Returns the state of a stopped member's replica of `epoch`, with every entry of its log. `app` must be empty.
pub async fn export_stopped(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
    app: Arc<dyn Application>,
) -> Result<StateSnapshot, ReplicaError> {
    replay(disk, data_dir, epoch, app, Replay::All).await
}

/// Returns the readable part of a stopped member's damaged replica of `epoch`. `app` must be empty. Blocks.
pub fn salvage(disk: &Arc<dyn Disk>, data_dir: &Path, epoch: u64, app: Arc<dyn Application>) -> io::Result<Salvaged> {
    crate::raft::salvage::salvage(disk, &replica_dir(data_dir, epoch), app)
}

/// Returns the membership view that a stopped member's replica of `epoch` holds, to replace a damaged member file.
pub async fn read_membership_view(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
) -> Result<MembershipView, ReplicaError> {
    replay_membership(disk, data_dir, epoch, Replay::Committed).await
}

/// Like [`read_membership_view`], but includes the entries that the replica does not know to be committed. The commit
/// index is stored lazily, so after a crash these may have been acknowledged.
pub async fn read_latest_membership_view(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
) -> Result<MembershipView, ReplicaError> {
    replay_membership(disk, data_dir, epoch, Replay::All).await
}

/// Like [`read_latest_membership_view`], with the term and the index of the log's last entry. The replica for which that
/// pair is greatest has every committed entry.
pub async fn read_log_end(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
) -> Result<((u64, u64), MembershipView), ReplicaError> {
    let state = replay(disk, data_dir, epoch, Arc::new(NoopApplication), Replay::All).await?;
    let view = state.membership_view();
    let view = view.map_err(ReplicaError::io("reading the chain", data_dir))?;
    Ok(((state.term(), state.index()), view))
}

async fn replay_membership(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
    extent: Replay,
) -> Result<MembershipView, ReplicaError> {
    let state = replay(disk, data_dir, epoch, Arc::new(NoopApplication), extent).await?;
    state
        .membership_view()
        .map_err(ReplicaError::io("reading the chain", data_dir))
}

async fn replay(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
    app: Arc<dyn Application>,
    extent: Replay,
) -> Result<StateSnapshot, ReplicaError> {
    let dir = replica_dir(data_dir, epoch);
    if !disk.exists(&dir).map_err(ReplicaError::io("opening", &dir))? {
        return Err(ReplicaError::Lost(format!("there is no replica in {}", dir.display())));
    }
    let mut storage = Storage::open(disk, &dir, app, LogOptions::default()).await?;
    storage.replay(extent).await?;
    let state = storage.machine.capture();
    storage.close().await?;
    Ok(state)
}

/// Writes an exported state of `epoch` into an empty data directory. At its next start, member `me` recovers from that
/// state into a new epoch, in which all members stay admitted.
pub fn import(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    me: MemberId,
    epoch: u64,
    input: &mut dyn Read,
) -> io::Result<MembershipView> {
    let snapshots = replica_dir(data_dir, epoch).join("snapshots");
    let store = SnapshotStore::open(Arc::clone(&disk), &snapshots).map_err(io::Error::other)?;
    let membership = crate::raft::state_snapshot::import(input, &store)?;
    if membership.chain().member(&me).is_none() || membership.version().epoch != epoch {
        return Err(io::Error::other(
            "the member that saved the snapshot had left the cluster",
        ));
    }
    crate::member::plan_recovery(&*disk, data_dir, epoch, membership.members())?;
    let trust = MemberTrust::new(me, disk, &data_dir.join(MEMBER_FILE), membership.clone(), "", "");
    trust.save().map_err(io::Error::other)?;
    Ok(membership)
}

/// Reads the membership view from the beginning of an exported state.
pub fn exported_view(input: &mut dyn Read) -> io::Result<MembershipView> {
    crate::raft::state_snapshot::exported_view(input)
}

/// Has the recovery that [`import`] has planned fence these members, before any of them can connect.
pub fn fence(disk: &dyn Disk, data_dir: &Path, restored: &MembershipView, fenced: &[MemberId]) -> io::Result<()> {
    let mut keep = restored.members();
    keep.retain(|member| !fenced.contains(member));
    crate::member::plan_recovery(disk, data_dir, restored.version().epoch, keep)
}

/// The revocations that a restored member applies when it starts.
#[derive(Debug)]
pub struct Planned {
    /// All that are outstanding.
    pub revocations: Vec<Revocation>,
    /// True if they end every credential of the snapshot, because its later history is lost.
    pub ends_credentials: bool,
}

/// Stores the blocks of the `replaced` state that the `restored` one lacks in a data directory, so that its member applies
/// their revocations again. If no state with the later history is replaced, the member ends every credential instead,
/// unless `keeps_credentials`.
pub fn keep_superseded(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    replaced: Option<&MembershipView>,
    restored: &MembershipView,
    keeps_credentials: bool,
    now_ms: u64,
) -> io::Result<Planned> {
    let files = SupersededFiles::new(Arc::clone(&disk), data_dir);
    if let Some(replaced) = replaced {
        files.keep(replaced.state(), restored.state())?;
    }
    let position = |view: &MembershipView| (view.chain().epoch(), view.chain().height());
    let has_history = replaced.is_some_and(|replaced| {
        replaced.chain().cluster() == restored.chain().cluster() && position(replaced) >= position(restored)
    });
    // An earlier restore that has not ended the credentials yet left a state without that history too.
    let mut unfinished = files.all();
    unfinished.retain(|(_, superseded)| superseded.is_lost());
    let ends_credentials = !keeps_credentials && (!has_history || !unfinished.is_empty());
    if let Some(lost) = Superseded::lost(restored.state()).filter(|_| ends_credentials) {
        files.add(&lost)?;
        unfinished.retain(|(_, superseded)| *superseded != lost);
    }
    for (path, _) in unfinished {
        disk.remove(&path)?;
    }
    let all = files.all().into_iter();
    let revocations = all.flat_map(|(_, superseded)| superseded.outstanding(restored.state(), now_ms));
    Ok(Planned {
        revocations: revocations.collect(),
        ends_credentials,
    })
}

/// A stateless application, for reading only the mesh state of a replica.
struct NoopApplication;

impl Application for NoopApplication {
    fn apply(&self, _: LogPosition, _: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn applied(&self, _: u64) {}

    fn image(&self) -> Box<dyn ApplicationSnapshot> {
        Box::new(NoopApplication)
    }

    fn restore(&self, _: u64, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

impl ApplicationSnapshot for NoopApplication {
    fn write(&mut self, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

//! The replicated state in a backup: export from a running or stopped member, and import into a new data directory.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoada_core::MemberId;
use revoada_core::consensus::{Application, ApplicationImage, Consensus, LogPosition};
use revoada_log::{Disk, LogOptions, SnapshotStore};

use crate::known::Known;
use crate::member::{MEMBER_FILE, Member, MemberTrust, replica_dir};
pub use crate::raft::image::StateImage;
use crate::raft::replica::ReplicaError;
pub use crate::raft::salvage::Salvaged;
use crate::raft::storage::{Replay, Storage};

/// How long an export waits for this replica to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(10);

impl Member {
    /// Returns this replica's state, and whether it has every write that was acknowledged before the call. Returns `None`
    /// without a replica, or while the replica is rebuilt.
    pub async fn export_state(&self) -> Option<(StateImage, bool)> {
        let replica = self.shared.running().filter(|replica| replica.may_vote())?;
        let is_current = self.consensus().read_index(CATCH_UP).await.is_ok();
        Some((replica.machine.image(), is_current))
    }
}

/// Returns the state of a stopped member's replica of `epoch`, with every entry of its log. `app` must be empty.
pub async fn export_stopped(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
    app: Arc<dyn Application>,
) -> Result<StateImage, ReplicaError> {
    replay(disk, data_dir, epoch, app, Replay::All).await
}

/// Returns what is readable of a stopped member's damaged replica of `epoch`. `app` must be empty. Blocks.
pub fn salvage(disk: &Arc<dyn Disk>, data_dir: &Path, epoch: u64, app: Arc<dyn Application>) -> io::Result<Salvaged> {
    crate::raft::salvage::salvage(disk, &replica_dir(data_dir, epoch), app)
}

/// Returns the membership view that a stopped member's replica of `epoch` holds, to replace a damaged member file.
pub async fn read_known(disk: Arc<dyn Disk>, data_dir: &Path, epoch: u64) -> Result<Known, ReplicaError> {
    let image = replay(disk, data_dir, epoch, Arc::new(Ignored), Replay::Committed).await?;
    image.known().map_err(ReplicaError::io("reading the chain", data_dir))
}

async fn replay(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    epoch: u64,
    app: Arc<dyn Application>,
    extent: Replay,
) -> Result<StateImage, ReplicaError> {
    let dir = replica_dir(data_dir, epoch);
    if !disk.exists(&dir).map_err(ReplicaError::io("opening", &dir))? {
        return Err(ReplicaError::Lost(format!("there is no replica in {}", dir.display())));
    }
    let mut storage = Storage::open(disk, &dir, app, LogOptions::default()).await?;
    storage.replay(extent).await?;
    let image = storage.machine.image();
    storage.close().await?;
    Ok(image)
}

/// Writes an exported state of `epoch` into an empty data directory. At its next start the member `me` recovers from it
/// into a new epoch, in which all members stay admitted.
pub fn import(
    disk: Arc<dyn Disk>,
    data_dir: &Path,
    me: MemberId,
    epoch: u64,
    input: &mut dyn Read,
) -> io::Result<Known> {
    let snapshots = replica_dir(data_dir, epoch).join("snapshots");
    let store = SnapshotStore::open(Arc::clone(&disk), &snapshots).map_err(io::Error::other)?;
    let known = crate::raft::image::import(input, &store)?;
    if known.chain().member(&me).is_none() || known.version().epoch != epoch {
        return Err(io::Error::other("the member that saved it had left the cluster"));
    }
    crate::member::plan_recovery(&*disk, data_dir, epoch, known.members())?;
    let trust = MemberTrust::new(me, disk, &data_dir.join(MEMBER_FILE), known.clone(), "", "");
    trust.save().map_err(io::Error::other)?;
    Ok(known)
}

/// An application without state, for reading only the mesh state of a replica.
struct Ignored;

impl Application for Ignored {
    fn apply(&self, _: LogPosition, _: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn applied(&self, _: u64) {}

    fn image(&self) -> Box<dyn ApplicationImage> {
        Box::new(Ignored)
    }

    fn restore(&self, _: u64, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

impl ApplicationImage for Ignored {
    fn write(&mut self, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

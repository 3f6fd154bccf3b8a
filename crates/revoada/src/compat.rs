//! Deprecated aliases of renamed public items.

use std::io;
use std::path::Path;
use std::sync::Arc;

use revoada_log::Disk;
use tokio::sync::watch;

use crate::backup::StateSnapshot;
use crate::{Member, MemberTrust, MembershipView, PeerStates, RaftStats, ReplicaError};

#[deprecated(since = "0.2.0", note = "renamed to `PeerStates`")]
pub type Everyone = crate::PeerStates;

#[deprecated(since = "0.2.0", note = "renamed to `PeerState`")]
pub type Heard = crate::PeerState;

#[deprecated(since = "0.2.0", note = "renamed to `JoinParams`")]
pub type JoinIntent = crate::JoinParams;

#[deprecated(since = "0.2.0", note = "renamed to `MembershipView`")]
pub type Known = crate::MembershipView;

#[deprecated(since = "0.2.0", note = "renamed to `RequestedName`")]
pub type NameWish = crate::RequestedName;

#[deprecated(since = "0.2.0", note = "renamed to `HeartbeatPayload`")]
pub type Pulse = crate::HeartbeatPayload;

#[deprecated(since = "0.2.0", note = "renamed to `RaftStats`")]
pub type RaftFigures = crate::RaftStats;

#[deprecated(since = "0.2.0", note = "renamed to `StateSnapshot`")]
pub type StateImage = crate::backup::StateSnapshot;

#[deprecated(since = "0.2.0", note = "renamed to `DuplicateProcess`")]
pub type Twin = crate::gossip::DuplicateProcess;

#[deprecated(since = "0.2.0", note = "renamed to `membership`")]
pub mod known {
    #[allow(deprecated)]
    pub use super::Known;
    pub use crate::membership::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `read_membership_view`")]
pub async fn read_known(disk: Arc<dyn Disk>, data_dir: &Path, epoch: u64) -> Result<MembershipView, ReplicaError> {
    crate::backup::read_membership_view(disk, data_dir, epoch).await
}

impl Member {
    #[deprecated(since = "0.2.0", note = "renamed to `membership_view`")]
    pub fn known(&self) -> Arc<MembershipView> {
        self.membership_view()
    }

    #[deprecated(since = "0.2.0", note = "renamed to `watch_membership_view`")]
    pub fn watch_known(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.watch_membership_view()
    }

    #[deprecated(since = "0.2.0", note = "renamed to `watch_peer_states`")]
    pub fn watch_everyone(&self) -> watch::Receiver<PeerStates> {
        self.watch_peer_states()
    }

    #[deprecated(since = "0.2.0", note = "renamed to `raft_stats`")]
    pub fn raft_figures(&self) -> Option<RaftStats> {
        self.raft_stats()
    }
}

impl MemberTrust {
    #[deprecated(since = "0.2.0", note = "renamed to `membership_view`")]
    pub fn known(&self) -> Arc<MembershipView> {
        self.membership_view()
    }
}

impl StateSnapshot {
    #[deprecated(since = "0.2.0", note = "renamed to `membership_view`")]
    pub fn known(&self) -> io::Result<MembershipView> {
        self.membership_view()
    }
}

impl crate::Member {
    /// Spawns a task whose panic affects nothing else.
    #[deprecated(since = "0.2.0", note = "use `Member::run` with `foundation::task::isolated`")]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.run(foundation::task::isolated("unnamed member task", task));
    }
}

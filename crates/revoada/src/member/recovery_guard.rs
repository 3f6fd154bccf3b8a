//! Protection of a healthy quorum against a mistaken recovery.
//!
//! `recover` on a member that was only partitioned must not fence the healthy majority. The refusal is persisted,
//! because a member that restarts later may contact the recovered member before it has a quorum again.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_log::Disk;
use tokio::time::Instant;

/// A quorum observation expires after this long, because the process may have been paused.
const QUORUM_FRESH: Duration = Duration::from_secs(2);

/// Maximum delay of a recovery, because the leader of a minority can send heartbeats indefinitely.
const DEFER_MAX: Duration = Duration::from_secs(10);

/// The reason why the proof of a recovery is not accepted, whatever the quorum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BadProof {
    Undecodable,
    Invalid,
    ByWitness,
}

/// Decides which recoveries this member refuses.
pub(super) struct RecoveryGuard {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    quorum_seen: Mutex<Option<Instant>>,
    replicated: Mutex<Option<Instant>>,
    deferred_since: Mutex<Option<Instant>>,
    refused: Mutex<Option<MemberId>>,
    logged: Mutex<BTreeSet<(MemberId, BadProof)>>,
}

impl RecoveryGuard {
    /// Reads an earlier refusal from `path`.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let raw = revoada_log::read_file(&*disk, &path, 128).ok().flatten();
        let refused = raw.and_then(|raw| String::from_utf8(raw).ok()?.trim().parse().ok());
        Self {
            disk,
            path,
            quorum_seen: Mutex::new(None),
            replicated: Mutex::new(None),
            deferred_since: Mutex::new(None),
            refused: Mutex::new(refused),
            logged: Mutex::default(),
        }
    }

    /// Records the current quorum state. A quorum starts with a leader, and lasts through elections while a majority of
    /// the voters is alive.
    pub(crate) fn observe(&self, majority_alive: bool, has_leader: bool) {
        let mut seen = self.quorum_seen.lock();
        *seen = (majority_alive && (has_leader || seen.is_some())).then(Instant::now);
        if seen.is_some() {
            *self.deferred_since.lock() = None;
        }
    }

    /// Records that this member heard from a leader `age` ago, or was acknowledged by a quorum as the leader.
    pub(crate) fn record_replication(&self, age: Duration) {
        let mut replicated = self.replicated.lock();
        *replicated = replicated.max(Instant::now().checked_sub(age));
    }

    /// Returns whether to ignore the proof of a recovery for now. It arrives again with every connection attempt.
    ///
    /// Raft can commit writes before gossip sees a majority alive. Recent replication does not justify a permanent
    /// refusal, because the quorum may have just been lost.
    pub(crate) fn defers(&self) -> bool {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("obey-recovery") {
            return false;
        }
        let is_replicating = self.replicated.lock().is_some_and(|at| at.elapsed() < QUORUM_FRESH);
        is_replicating && self.deferred_since.lock().get_or_insert_with(Instant::now).elapsed() < DEFER_MAX
    }

    /// Returns true once for each member and cause. A proof arrives again with every connection attempt.
    pub(crate) fn should_log(&self, member: MemberId, cause: BadProof) -> bool {
        self.logged.lock().insert((member, cause))
    }

    /// Returns the member whose recovery was refused.
    pub(crate) fn refused(&self) -> Option<MemberId> {
        *self.refused.lock()
    }

    /// Returns whether this member has just seen a quorum.
    pub(crate) fn has_quorum(&self) -> bool {
        self.quorum_seen.lock().is_some_and(|at| at.elapsed() < QUORUM_FRESH)
    }

    /// Returns whether the recovery by `survivor` is refused.
    pub(crate) fn refuses(&self, survivor: MemberId) -> bool {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("obey-recovery") {
            return false;
        }
        let has_quorum = self.has_quorum();
        if has_quorum && self.refused.lock().replace(survivor) != Some(survivor) {
            tracing::error!(survivor = %survivor.short(), "refused a recovery, because this side has a quorum");
            if let Err(error) = revoada_log::write_file(&*self.disk, &self.path, format!("{survivor}\n").as_bytes()) {
                tracing::error!(path = %self.path.display(), %error, "failed to store the refusal of a recovery");
            }
        }
        has_quorum || self.refused() == Some(survivor)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[test]
    fn bad_proof_is_logged_once_for_each_member_and_cause() {
        let dir = tempfile::tempdir().unwrap();
        let guard = RecoveryGuard::open(Arc::new(revoada_log::OsDisk), dir.path().join("refused"));
        let (first, second) = (MemberId([1; 32]), MemberId([2; 32]));
        assert!(guard.should_log(first, BadProof::Invalid));
        assert!(guard.should_log(first, BadProof::ByWitness));
        assert!(guard.should_log(second, BadProof::Invalid));
        assert!(!guard.should_log(first, BadProof::Invalid));
    }

    #[tokio::test(start_paused = true)]
    async fn replication_defers_a_recovery_for_a_bounded_time() {
        let dir = tempfile::tempdir().unwrap();
        let guard = RecoveryGuard::open(Arc::new(revoada_log::OsDisk), dir.path().join("refused"));
        assert!(!guard.defers());
        guard.record_replication(Duration::ZERO);
        guard.record_replication(QUORUM_FRESH);
        assert!(guard.defers());
        advance(QUORUM_FRESH).await;
        assert!(!guard.defers(), "replication has stopped");

        advance(DEFER_MAX).await;
        guard.record_replication(Duration::ZERO);
        assert!(!guard.defers(), "gossip never confirmed a quorum");
        guard.observe(true, true);
        assert!(guard.defers(), "a quorum resets the limit");
        assert_eq!(guard.refused(), None);
    }
}

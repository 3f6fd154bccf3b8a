//! Connection authorization from the latest membership view, which is persisted across restarts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::chain::{Block, Event, Standing as ChainStanding, verify_recovery};
use revoada_core::format;
use revoada_log::Disk;
use revoada_mesh::{LocalHello, Standing, Trust};
use tokio::sync::watch;

use super::departure::REJOIN;
use super::file::MemberFile;
use super::reapply::SupersededFiles;
use super::recovery_guard::{BadProof, RecoveryGuard};
use crate::membership::MembershipView;
use crate::raft::codec;

/// Maximum size of the member file, which holds the whole replicated mesh state.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// This member's status after a verified recovery into a newer epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EpochClaim {
    /// No newer epoch is known.
    None,
    /// The cluster was recovered, and this member was kept and follows.
    Kept {
        /// The newer epoch.
        epoch: u64,
    },
    /// The cluster was recovered without this member.
    Fenced {
        /// The newer epoch.
        epoch: u64,
        /// The member that performed the recovery.
        survivor: MemberId,
    },
}

/// Error reading or writing the member file.
#[derive(Debug, thiserror::Error)]
pub enum TrustFileError {
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
}

/// Holds the latest membership view, and implements the mesh's [`Trust`] with it.
pub struct MemberTrust {
    me: MemberId,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    membership: watch::Sender<Arc<MembershipView>>,
    hello: Mutex<LocalHello>,
    recovery: Mutex<Option<Block>>,
    fenced: Mutex<Option<Block>>,
    /// Held while the file is written.
    saving: Mutex<()>,
    save_failure: Mutex<Option<String>>,
    adopted_epoch: Mutex<u64>,
    claim: watch::Sender<EpochClaim>,
    changed: tokio::sync::Notify,
    pub(super) guard: RecoveryGuard,
    pub(super) superseded: SupersededFiles,
}

impl MemberTrust {
    /// Starts from a membership view. Newer views are saved to `path`.
    pub fn new(
        me: MemberId,
        disk: Arc<dyn Disk>,
        path: &Path,
        membership: MembershipView,
        version: &str,
        name: &str,
    ) -> Self {
        let hello = LocalHello {
            cluster: membership.chain().cluster(),
            epoch: membership.version().epoch,
            name: name.to_owned(),
            version: version.to_owned(),
            addresses: Vec::new(),
        };
        let recovery = membership.last_recovery().cloned();
        Self {
            me,
            guard: RecoveryGuard::open(Arc::clone(&disk), path.with_file_name("refused-recovery")),
            superseded: SupersededFiles::new(Arc::clone(&disk), path.parent().unwrap_or(path)),
            disk,
            path: path.to_path_buf(),
            adopted_epoch: Mutex::new(membership.version().epoch),
            membership: watch::Sender::new(Arc::new(membership)),
            hello: Mutex::new(hello),
            recovery: Mutex::new(recovery),
            fenced: Mutex::new(None),
            saving: Mutex::new(()),
            save_failure: Mutex::new(None),
            claim: watch::Sender::new(EpochClaim::None),
            changed: tokio::sync::Notify::new(),
        }
    }

    /// Reads the file written by [`MemberTrust::save`]: the membership view and, if this member was fenced, the reason.
    pub fn load(disk: &dyn Disk, path: &Path) -> Result<Option<(MembershipView, Option<String>)>, TrustFileError> {
        let io = |source| TrustFileError::Io {
            path: path.to_path_buf(),
            source,
        };
        let Some(raw) = revoada_log::read_file(disk, path, FILE_BYTES_MAX).map_err(io)? else {
            return Ok(None);
        };
        let stored = MemberFile::decode(&raw).map_err(io)?;
        let fenced = stored.fenced.as_ref().map(fenced_text);
        Ok(Some((stored.known, fenced)))
    }

    /// Returns the latest membership view.
    pub fn membership_view(&self) -> Arc<MembershipView> {
        Arc::clone(&self.membership.borrow())
    }

    /// Subscribes to the membership view.
    pub fn watch(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.membership.subscribe()
    }

    /// Subscribes to verified claims of a newer epoch.
    pub fn watch_claim(&self) -> watch::Receiver<EpochClaim> {
        self.claim.subscribe()
    }

    /// Returns the epoch that this member follows. Its membership view may briefly be older.
    pub fn epoch(&self) -> u64 {
        *self.adopted_epoch.lock()
    }

    /// Sets the addresses that this member advertises in the hello exchange.
    pub fn set_addresses(&self, addresses: Vec<std::net::SocketAddr>) {
        self.hello.lock().addresses = addresses;
    }

    /// Adopts a membership view if it is newer, and returns true if so. A view of a newer epoch must contain a valid
    /// recovery.
    pub fn accept(&self, membership: Arc<MembershipView>) -> bool {
        let current = self.membership_view();
        if membership.version() <= current.version() || membership.chain().cluster() != current.chain().cluster() {
            return false;
        }
        let newer_epoch = membership.version().epoch > current.version().epoch;
        let recovery = membership.last_recovery().cloned();
        if newer_epoch {
            let valid = recovery
                .as_ref()
                .is_some_and(|block| verify_recovery(block, current.chain()).is_ok());
            if !valid {
                tracing::warn!(
                    epoch = membership.version().epoch,
                    "rejected a membership view of a newer epoch without a valid recovery"
                );
                return false;
            }
            if !membership.chain().standing(&self.me).is_admitted() {
                let block = recovery.expect("checked above");
                self.fence(block);
                return false;
            }
            // This precedes the write of the member file, which may be the last copy of these blocks.
            if let Err(error) = self.superseded.keep(current.state(), membership.state()) {
                tracing::error!(%error, "failed to store the revocations that the recovery undid; repeat them by hand");
            }
        }
        if recovery.is_some() {
            *self.recovery.lock() = recovery;
        }
        {
            let mut epoch = self.adopted_epoch.lock();
            *epoch = (*epoch).max(membership.version().epoch);
            self.hello.lock().epoch = *epoch;
        }
        self.membership.send_replace(membership);
        if newer_epoch {
            self.superseded.wake();
        }
        self.changed.notify_waiters();
        true
    }

    /// Completes after the next accepted membership view.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Atomically writes the membership view to the member file, with the proof if this member is fenced.
    pub fn save(&self) -> Result<(), TrustFileError> {
        let _saving = self.saving.lock();
        let stored = MemberFile {
            known: (*self.membership_view()).clone(),
            recovery: self.recovery.lock().clone(),
            fenced: self.fenced.lock().clone(),
        };
        let saved = revoada_log::write_file(&*self.disk, &self.path, &stored.encode());
        let saved = saved.map_err(|source| TrustFileError::Io {
            path: self.path.clone(),
            source,
        });
        *self.save_failure.lock() = saved.as_ref().err().map(ToString::to_string);
        saved
    }

    /// Returns the error of the latest [`Self::save`].
    pub(super) fn save_failure(&self) -> Option<String> {
        self.save_failure.lock().clone()
    }

    /// [`Self::save`] on a blocking thread. Returns `None` if the runtime is shutting down.
    pub(super) async fn save_unblocked(self: &Arc<Self>) -> Option<Result<(), TrustFileError>> {
        let trust = Arc::clone(self);
        crate::blocking::run_unwinding(move || trust.save()).await
    }

    fn fence(&self, block: Block) {
        let Event::Recover { epoch, survivor, .. } = &block.event else {
            return;
        };
        #[cfg(feature = "mutations")]
        if sim_mutation::is("no-fence") {
            return;
        }
        let claim = EpochClaim::Fenced {
            epoch: *epoch,
            survivor: *survivor,
        };
        tracing::error!("{}", fenced_text(&block));
        *self.fenced.lock() = Some(block);
        if let Err(error) = self.save() {
            tracing::error!(%error, "failed to save the fencing proof to the member file");
        }
        self.claim.send_replace(claim);
    }
}

/// Returns the operator's message for a fenced member.
fn fenced_text(block: &Block) -> String {
    let Event::Recover { epoch, survivor, .. } = &block.event else {
        return "this member is fenced".into();
    };
    format!(
        "this member is fenced: the cluster went on as epoch {epoch} without it, recovered by {} at block {}; \
         {REJOIN}; before that, `engenho snapshot save` can still save its data",
        survivor.short(),
        block.index,
    )
}

impl Trust for MemberTrust {
    fn standing(&self, peer: MemberId) -> Standing {
        match self.membership.borrow().chain().standing(&peer) {
            ChainStanding::Admitted { .. } => Standing::Admitted,
            ChainStanding::Left => Standing::Left,
            #[cfg(feature = "mutations")]
            ChainStanding::Expelled if sim_mutation::is("serve-expelled") => Standing::Admitted,
            ChainStanding::Expelled => Standing::Expelled,
            ChainStanding::Fenced { .. } => Standing::Fenced,
            _ => Standing::Unknown,
        }
    }

    fn members(&self) -> Vec<MemberId> {
        self.membership.borrow().chain().admitted().keys().copied().collect()
    }

    /// In a large cluster, members without a replica do not connect to each other.
    fn neighbours(&self) -> Vec<MemberId> {
        let membership = self.membership_view();
        let is_small = membership.chain().admitted().len() <= crate::gossip::SMALL_CLUSTER_MAX;
        match is_small || membership.config().contains(&self.me) {
            true => membership.members(),
            false => membership.replicas().into_iter().collect(),
        }
    }

    fn is_preferred_relay(&self, peer: MemberId) -> bool {
        self.membership.borrow().state().is_trusted(&peer)
    }

    fn check_release(&self, name: &str, version: &str) -> Result<(), String> {
        match format::is_older_release(version) {
            true => Err(format!(
                "{name} runs engenho {version}, but other members run a release that needs 0.4.0 or later beside it: \
                 install their release on {name}; to upgrade an older cluster, {}",
                format::UPGRADE_PATHS
            )),
            false => Ok(()),
        }
    }

    fn hello(&self) -> LocalHello {
        self.hello.lock().clone()
    }

    fn evidence(&self) -> Bytes {
        self.recovery.lock().as_ref().map_or_else(Bytes::new, codec::encode)
    }

    fn on_evidence(&self, peer: MemberId, epoch: u64, evidence: Bytes) {
        let block: Block = match codec::decode("proof of a newer epoch", &evidence) {
            Ok(block) => block,
            Err(error) => {
                if self.guard.should_log(peer, BadProof::Undecodable) {
                    tracing::warn!(peer = %peer.short(), %error, "failed to decode a peer's proof of a newer epoch");
                }
                return;
            }
        };
        let membership = self.membership_view();
        let Event::Recover {
            epoch: proved,
            survivor,
            keep,
            ..
        } = &block.event
        else {
            return;
        };
        if *proved != epoch || *proved <= *self.adopted_epoch.lock() {
            return;
        }
        if let Err(error) = verify_recovery(&block, membership.chain()) {
            if self.guard.should_log(peer, BadProof::Invalid) {
                tracing::warn!(peer = %peer.short(), %error, "rejected a peer's invalid proof that the cluster was recovered");
            }
            return;
        }
        if !membership.state().is_trusted(survivor) {
            if self.guard.should_log(*survivor, BadProof::ByWitness) {
                tracing::warn!(survivor = %survivor.short(), "refused a recovery by a witness");
            }
            return;
        }
        // Gossip still counts a voter that has just followed. A quorum that needs it justifies no permanent refusal.
        let voters = &membership.config().voters;
        let others = voters.iter().filter(|id| ![peer, *survivor].contains(id)).count();
        if peer != *survivor && voters.contains(&peer) && others <= voters.len() / 2 && self.guard.has_quorum() {
            return;
        }
        if self.guard.refuses(*survivor) || self.guard.defers() {
            return;
        }
        if keep.contains(&self.me) {
            tracing::warn!(
                epoch,
                "the cluster was recovered; this member follows into the new epoch"
            );
            *self.adopted_epoch.lock() = epoch;
            self.hello.lock().epoch = epoch;
            self.claim.send_replace(EpochClaim::Kept { epoch });
        } else {
            self.fence(block);
        }
    }

    fn on_unknown(&self, peer: MemberId) {
        tracing::debug!(peer = %peer.short(), "a key that is not admitted tried to connect");
        self.changed.notify_waiters();
    }
}

//! Reapplication of the revocations that a restore or a recovery undid; see [`crate::superseded`].
//!
//! A control member proposes them itself. A node or a witness hands its sealed blocks to a control member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::chain::{AccessChange, Block, Event};
use revoada_core::rotation::Step;
use revoada_core::state::MeshState;
use revoada_core::{Class, Hash32};
use revoada_log::Disk;

use super::calls::{CallTable, Callers, Empty, Json};
use super::{AdminError, Member};
use crate::mesh_call;
use crate::superseded::{REASON, Revocation, Superseded};

// A node or a witness hands over its superseded blocks.
mesh_call!(Superseded as Json<CALL_BYTES_MAX> => () as Empty, "superseded-blocks", Callers::All);

impl CallTable {
    /// Adds the handler that accepts the superseded blocks of a node or a witness.
    pub fn add_superseded_blocks(&mut self) {
        self.add(&Arc::new(()), |_, incoming, claim: Superseded| async move {
            incoming.member.accept_superseded(claim)
        });
    }
}

/// Directory of superseded blocks, in the data directory.
pub const SUPERSEDED_DIR: &str = "superseded";

/// Maximum size of a file.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// Maximum size of the blocks that a node or a witness hands over.
const CALL_BYTES_MAX: usize = 16 << 20;

const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// Delay before outstanding revocations are tried again.
const RETRY: Duration = Duration::from_secs(2);

/// The superseded blocks on this member's disk, one file for each discarded branch.
pub(crate) struct SupersededFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    added: tokio::sync::Notify,
    /// The revocations that the latest attempt left.
    outstanding: Mutex<Vec<Revocation>>,
    /// True if the latest attempt left a change of the release keys.
    lacks_release_keys: AtomicBool,
}

impl SupersededFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self {
            disk,
            dir: data_dir.join(SUPERSEDED_DIR),
            added: tokio::sync::Notify::new(),
            outstanding: Mutex::default(),
            lacks_release_keys: AtomicBool::new(false),
        }
    }

    pub(crate) fn add(&self, superseded: &Superseded) -> io::Result<()> {
        let raw = serde_json::to_vec(superseded)?;
        let name = format!("{}.json", Hash32(blake3::hash(&raw).into()).short());
        revoada_log::write_file(&*self.disk, &self.dir.join(name), &raw)?;
        self.dir.parent().map_or(Ok(()), |parent| self.disk.sync_dir(parent))
    }

    /// Starts an attempt to apply the files.
    pub(crate) fn wake(&self) {
        self.added.notify_one();
    }

    /// Keeps the blocks of `old` that `new` lacks, if they revoke anything.
    pub(crate) fn keep(&self, old: &MeshState, new: &MeshState) -> io::Result<()> {
        Superseded::between(old, new).map_or(Ok(()), |superseded| self.add(&superseded))
    }

    pub(crate) fn all(&self) -> Vec<(PathBuf, Superseded)> {
        let names = self.disk.list(&self.dir).unwrap_or_default().into_iter();
        let paths = names
            .filter(|name| name.ends_with(".json"))
            .map(|name| self.dir.join(name));
        let read = |path: PathBuf| {
            let raw = revoada_log::read_file(&*self.disk, &path, FILE_BYTES_MAX);
            match raw.and_then(|raw| Ok(serde_json::from_slice(&raw.unwrap_or_default())?)) {
                Ok(superseded) => Some((path, superseded)),
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "failed to read superseded blocks");
                    None
                }
            }
        };
        paths.filter_map(read).collect()
    }
}

/// The state of revocations after the latest restore or recovery.
#[derive(Debug, Clone)]
pub struct RecoveryReport {
    /// Time of the restore or recovery, in milliseconds since the Unix epoch.
    pub recovered_ms: u64,
    /// Time of the last block that it continued from. Later revocations were undone.
    pub continued_from_ms: u64,
    /// Number of blocks that have applied a revocation again.
    pub reapplied: usize,
    /// Descriptions of the revocations that this member has yet to apply again.
    pub outstanding: Vec<String>,
    /// Descriptions of those that concern this member, and that an operator has to apply on another one.
    pub manual: Vec<String>,
}

impl Member {
    /// Returns the state of revocations, or `None` in the first epoch.
    pub fn recovery_report(&self) -> Option<RecoveryReport> {
        let view = self.membership_view();
        let recovery = view.last_recovery()?;
        let blocks = view.state().blocks();
        let (before, after) = blocks.split_at(blocks.partition_point(|block| block.index < recovery.index));
        let created_ms = view.chain().genesis_block().created_ms;
        let outstanding = self.shared.trust.superseded.outstanding.lock().clone();
        let lacks_keys = self.shared.trust.superseded.lacks_release_keys.load(Ordering::Relaxed);
        let describe = |is_own: bool| {
            let selected = outstanding
                .iter()
                .filter(|revocation| self.is_own(revocation) == is_own);
            let keys =
                (lacks_keys && !is_own).then(|| "change the release keys, which needs format level 6".to_owned());
            selected
                .map(|revocation| revocation.describe(view.state()))
                .chain(keys)
                .collect()
        };
        let is_reapplied = |block: &&Block| block.reason == REASON;
        Some(RecoveryReport {
            recovered_ms: recovery.proposed_ms,
            continued_from_ms: before.last().map_or(created_ms, |block| block.proposed_ms),
            reapplied: after.iter().filter(is_reapplied).count(),
            outstanding: describe(false),
            manual: describe(true),
        })
    }

    /// Applies undone revocations again whenever this member learns of some. Runs until it is dropped.
    pub fn follow_superseded(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                match self.reapply_revocations().await {
                    true => self.shared.trust.superseded.added.notified().await,
                    false => self.tick(RETRY).await,
                }
            }
        })
    }

    /// Makes one attempt to apply the undone revocations again. Returns true if none is left.
    pub fn reapply_revocations(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let (files, mut left) = (&self.shared.trust.superseded, Vec::new());
            let mut lacks_keys = false;
            for (path, superseded) in files.all() {
                // After a crash, the member file may still hold the superseded blocks themselves.
                if superseded.is_part_of(self.membership_view().state()) {
                    continue;
                }
                let is_handed_over = match self.class() {
                    Some(Class::Control) => {
                        self.reapply(&superseded).await;
                        self.reapply_release_keys(&superseded).await;
                        false
                    }
                    _ => self.hand_over(&superseded).await,
                };
                let outstanding = self.outstanding(&superseded);
                let keys = superseded.release_keys(self.membership_view().state());
                if !is_handed_over && (!outstanding.is_empty() || keys.is_some()) {
                    lacks_keys |= keys.is_some();
                    left.extend(outstanding);
                } else if let Err(error) = files.disk.remove(&path) {
                    tracing::warn!(path = %path.display(), %error, "failed to remove superseded blocks");
                }
            }
            let is_done = left.is_empty() && !lacks_keys;
            files.lacks_release_keys.store(lacks_keys, Ordering::Relaxed);
            *files.outstanding.lock() = left;
            is_done
        })
    }

    /// Waits until a key rotation without a grace period that a restore has started is complete. If the snapshot's
    /// later history is lost, it first waits until every credential is revoked and that rotation has begun.
    pub async fn wait_for_reapplied_rotation(&self) {
        let is_due =
            |(_, superseded): &(PathBuf, Superseded)| superseded.is_lost() && !self.outstanding(superseded).is_empty();
        while self.shared.trust.superseded.all().iter().any(is_due) {
            self.tick(RETRY).await;
        }
        let is_under_way = |view: &Arc<crate::MembershipView>| {
            let is_request = |block: &&Block| {
                matches!(
                    block.event,
                    Event::Access {
                        change: AccessChange::KeyRotation {
                            step: Step::Request { .. }
                        },
                        ..
                    }
                )
            };
            let request = view.state().blocks().iter().rfind(is_request);
            let rotation = view.state().rotations().under_way();
            rotation.is_some_and(|rotation| rotation.grace_s == 0)
                && request.is_some_and(|block| block.reason == REASON)
        };
        let _ = self.watch_membership_view().wait_for(|view| !is_under_way(view)).await;
    }

    fn accept_superseded(&self, claim: Superseded) -> Result<(), String> {
        self.require_control().map_err(|error| error.to_string())?;
        let proven = claim.verified(self.membership_view().state());
        let proven = proven.ok_or("no control member has signed a seal of the blocks")?;
        if self.outstanding(&proven).is_empty() && proven.release_keys(self.membership_view().state()).is_none() {
            return Ok(());
        }
        let added = self.shared.trust.superseded.add(&proven);
        self.shared.trust.superseded.wake();
        added.map_err(|error| format!("failed to store the blocks: {error}"))
    }

    fn outstanding(&self, superseded: &Superseded) -> Vec<Revocation> {
        superseded.outstanding(self.membership_view().state(), self.shared.unix_ms())
    }

    fn is_own(&self, revocation: &Revocation) -> bool {
        revocation.member() == Some(self.id())
    }

    async fn reapply(&self, superseded: &Superseded) {
        let mut has_failed = false;
        for revocation in self.outstanding(superseded) {
            let is_rotation = matches!(revocation, Revocation::Rotate { .. });
            // Another survivor may have applied it meanwhile, and a second rotation would not be a no-op.
            if self.is_own(&revocation)
                || (is_rotation && (has_failed || !self.outstanding(superseded).contains(&revocation)))
            {
                continue;
            }
            let action = revocation.describe(self.membership_view().state());
            match self.apply(revocation, superseded.level()).await {
                Ok(()) => tracing::warn!(
                    action,
                    "applied a revocation again that a restore or recovery had undone"
                ),
                Err(error) => {
                    tracing::debug!(action, %error, "failed to apply a revocation again; retrying");
                    has_failed = true;
                    if matches!(error, AdminError::Propose(_)) {
                        return;
                    }
                }
            }
        }
    }

    async fn reapply_release_keys(&self, superseded: &Superseded) {
        let view = self.membership_view();
        let Some(record) = superseded.release_keys(view.state()) else {
            return;
        };
        let version = view.state().application().map_or(0, |config| config.version);
        match self.record_release(record, version, REASON.to_owned()).await {
            Ok(()) => tracing::warn!("changed the release keys again, as before a restore or recovery"),
            Err(error) => tracing::debug!(%error, "failed to change the release keys again; retrying"),
        }
    }

    async fn apply(&self, revocation: Revocation, level: Option<u32>) -> Result<(), AdminError> {
        // The superseded blocks show that the members support their level, although they may be down now.
        if let Some(level) = level.filter(|_| !self.records_access()) {
            self.record_level(level.min(revoada_core::format::RECEIPTS)).await?;
        }
        let change = match revocation {
            Revocation::Expel(member) => return self.expel(member, REASON).await,
            Revocation::Node(member) => {
                self.drain(member, "it is becoming a node again").await?;
                let class = Class::Node;
                AccessChange::Class { member, class }
            }
            Revocation::Certificate(serial) => AccessChange::CertificateRevoked { serial },
            Revocation::Ticket(ticket) => AccessChange::TicketRevoked { ticket },
            Revocation::Rotate { keys, grace_s } => {
                if let Some(rotation) = self.membership_view().state().rotations().under_way() {
                    if rotation.grace_s > grace_s {
                        let step = Step::Finish;
                        self.change_access(AccessChange::KeyRotation { step }, REASON).await?;
                    }
                    return Err(AdminError::Refused("another key rotation is in progress".to_owned()));
                }
                let step = Step::Request { keys, grace_s };
                AccessChange::KeyRotation { step }
            }
        };
        self.change_access(change, REASON).await
    }

    /// Sends the blocks to the leader. Returns true if it has taken them.
    async fn hand_over(&self, superseded: &Superseded) -> bool {
        let Some(leader) = self.shared.leader_hint() else {
            return false;
        };
        let answer = self.request(leader, superseded, CALL_DEADLINE).await;
        if let Err(error) = &answer {
            tracing::debug!(%error, "failed to hand superseded blocks to the leader; retrying");
        }
        answer.is_ok()
    }
}

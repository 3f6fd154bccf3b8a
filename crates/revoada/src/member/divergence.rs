//! Replica divergence detection, by comparing state hashes.
//!
//! A replica hashes its state with each Raft snapshot and whenever the log has been idle, and gossips the latest
//! hashes. Replicas mostly take snapshots at the same indexes, so both busy and idle clusters have hashes to compare.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoada_core::view::is_majority;
use revoada_core::{Hash32, MemberId};
use tokio::time::Instant;

use super::Shared;
use crate::raft::state_snapshot::StateHash;

/// The log counts as idle when no entry was applied for this long.
const IDLE: Duration = Duration::from_secs(2);

/// After hashing, a replica pauses for this multiple of the time that hashing took.
const PAUSE_FACTOR: u32 = 100;

/// Replicas whose states differ at one index.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    pub(super) index: u64,
    /// Replicas that differ from a majority of the voters; empty if no hash has a majority.
    pub(super) outvoted: BTreeSet<MemberId>,
}

/// Returns the latest index with differing hashes.
fn find(hashes: impl Iterator<Item = (MemberId, StateHash)>, voters: &BTreeSet<MemberId>) -> Option<Mismatch> {
    let mut by_index: BTreeMap<u64, BTreeMap<Hash32, BTreeSet<MemberId>>> = BTreeMap::new();
    for (member, StateHash { index, hash }) in hashes {
        by_index
            .entry(index)
            .or_default()
            .entry(hash)
            .or_default()
            .insert(member);
    }
    let (index, groups) = by_index.into_iter().rev().find(|(_, groups)| groups.len() > 1)?;
    let (majority, others): (Vec<_>, Vec<_>) = groups.into_values().partition(|group| is_majority(voters, group));
    let outvoted = others.into_iter().flatten().filter(|_| !majority.is_empty()).collect();
    Some(Mismatch { index, outvoted })
}

impl Shared {
    /// Compares the hashes of the live replicas.
    pub(super) fn mismatch(&self) -> Option<Mismatch> {
        let membership = self.trust.membership_view();
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = peer_states.iter().filter(|(_, peer_state)| {
            peer_state.liveness.is_alive() && peer_state.heartbeat.epoch == membership.version().epoch
        });
        let hashes = live.flat_map(|(id, peer_state)| peer_state.heartbeat.hashes.iter().map(|hash| (*id, *hash)));
        find(hashes, &membership.config().voters)
    }
}

/// Hashes the state while the log is idle, and triggers a rebuild of this replica if it differs from the majority.
///
/// There is at most one rebuild per process start, so that a recurring fault cannot fill the disk with discarded
/// replicas.
pub(super) async fn run(shared: Arc<Shared>) {
    let (mut last_applied, mut next_hash, mut rebuilt) = (0, Instant::now(), false);
    loop {
        tokio::select! {
            () = shared.rounds.every(IDLE) => {}
            () = shared.stop.cancelled() => return,
        }
        let Some(replica) = shared.running().filter(|_| !shared.is_recovering()) else {
            continue;
        };
        let applied = *replica.machine.applied().borrow();
        let is_hashed = replica.machine.hashes().iter().any(|hash| hash.index == applied);
        if std::mem::replace(&mut last_applied, applied) == applied && !is_hashed && Instant::now() >= next_hash {
            let (started, machine) = (Instant::now(), replica.machine.clone());
            if let Some(Err(error)) = crate::blocking::run_unwinding(move || machine.hash_now()).await {
                tracing::warn!(%error, "failed to hash the state");
            }
            next_hash = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        }
        let outvoted = shared
            .mismatch()
            .filter(|mismatch| mismatch.outvoted.contains(&shared.me));
        if let Some(Mismatch { index, .. }) = outvoted.filter(|_| !rebuilt && shared.has_rebuild_source()) {
            rebuilt = true;
            let reason = format!("its state at index {index} differs from that of a majority of the voters");
            if let Err(error) = super::rebuild::discard(&shared, replica.epoch, reason).await {
                shared.halt(error.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mismatch(reports: &[(u8, u64, u8)]) -> Option<(u64, Vec<u8>)> {
        let voters = [1, 2, 3].map(|n| MemberId([n; 32])).into();
        let hashes = reports.iter().map(|&(member, index, hash)| {
            let hash = Hash32([hash; 32]);
            (MemberId([member; 32]), StateHash { index, hash })
        });
        find(hashes, &voters).map(|found| (found.index, found.outvoted.iter().map(|id| id.0[0]).collect()))
    }

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_replica() {
        assert_eq!(mismatch(&[(1, 5, 0), (2, 5, 0), (3, 6, 9)]), None);
        assert_eq!(mismatch(&[(1, 5, 0), (2, 5, 0), (3, 5, 9)]), Some((5, vec![3])));
        assert_eq!(mismatch(&[(1, 5, 0), (2, 5, 9)]), Some((5, vec![])));
        assert_eq!(
            mismatch(&[(1, 5, 0), (4, 5, 0), (5, 5, 0), (2, 5, 9)]),
            Some((5, vec![]))
        );
    }
}

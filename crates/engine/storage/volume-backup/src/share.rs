//! A namespace's share of a repository, so that its backups leave room for those of the others.

use anyhow::Result;
use engenho_restic::{Repository, Snapshot};
use foundation::human::bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::Backup;
use crate::holder::Writer;

/// A namespace may hold this many times the space that it leaves free.
const HELD_PER_FREE: u64 = 9;

/// The growth that a namespace is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Room {
    Unlimited,
    /// It follows from the disk's free space.
    OnDisk(u64),
    /// It follows from `volume-backup-namespace-limit`.
    WithinLimit {
        left: u64,
        limit: u64,
    },
}

impl Room {
    fn of(held: u64, free: Option<u64>, limit: Option<u64>) -> Self {
        // The growth adds to what is held, and is no longer free.
        let on_disk = free.map(|free| free.saturating_mul(HELD_PER_FREE).saturating_sub(held) / (HELD_PER_FREE + 1));
        match (on_disk, limit.map(|limit| (limit.saturating_sub(held), limit))) {
            (_, Some((left, limit))) if on_disk.is_none_or(|on_disk| left <= on_disk) => {
                Self::WithinLimit { left, limit }
            }
            (Some(left), _) => Self::OnDisk(left),
            (None, _) => Self::Unlimited,
        }
    }

    /// Measures a namespace's room. Data that no backup needs is freed first if it is in the way. Blocks.
    pub(crate) fn measure(repository: &Repository, writer: &Writer, namespace: &str) -> Result<Self> {
        let limit = writer.namespace_bytes_max;
        let free = repository.free_bytes()?;
        if free.is_none() && limit.is_none() {
            return Ok(Self::Unlimited);
        }
        let stored = repository.stored_bytes()?;
        // Charging the namespace for everything spares reading all trees, and costs it little while much is free.
        if limit.is_none() && Some(stored) <= free {
            return Ok(Self::of(stored, free, None));
        }
        let is_own = |snapshot: &Snapshot| {
            let source = Backup::of(snapshot).map(|backup| backup.source);
            source.is_some_and(|source| source.cluster == writer.cluster && source.claim.namespace == namespace)
        };
        let usage = repository.usage(&is_own)?;
        if free.into_iter().chain(limit).any(|space| usage.unused_bytes > space) {
            reclaim(repository);
        }
        Ok(Self::of(usage.selected_bytes, repository.free_bytes()?, limit))
    }

    pub(crate) fn bytes(self) -> Option<u64> {
        match self {
            Self::Unlimited => None,
            Self::OnDisk(left) | Self::WithinLimit { left, .. } => Some(left),
        }
    }

    /// Returns the error for a backup that did not fit.
    pub(crate) fn refusal(self, namespace: &str) -> anyhow::Error {
        let (cause, remedy) = match self {
            Self::WithinLimit { limit, .. } => (
                format!("the namespace's limit of {}", bytes(limit)),
                "raise volume-backup-namespace-limit",
            ),
            Self::OnDisk(_) | Self::Unlimited => (
                "its share of the disk, whose last free space is kept for other namespaces".to_owned(),
                "enlarge the repository's disk",
            ),
        };
        anyhow::anyhow!(
            "the backups of namespace {namespace} would exceed {cause}: remove some with `engenho volume forget` or \
             spec.forget, or {remedy}"
        )
    }
}

/// Frees the data of refused and forgotten backups. If that fails, a later backup tries again. Blocks.
pub(crate) fn reclaim(repository: &Repository) {
    if let Err(error) = crate::transfer::prune(repository) {
        tracing::info!(%error, "failed to free the unused space of a backup repository");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_that_has_its_share_leaves_room_for_another() {
        assert_eq!(Room::of(0, Some(1000), None), Room::OnDisk(900));
        assert_eq!(Room::of(900, Some(100), None), Room::OnDisk(0));
        assert_eq!(Room::of(0, Some(100), None), Room::OnDisk(90));
    }

    #[test]
    fn smaller_of_limit_and_share_applies() {
        assert_eq!(Room::of(5, None, None), Room::Unlimited);
        assert_eq!(Room::of(5, None, Some(7)), Room::WithinLimit { left: 2, limit: 7 });
        assert_eq!(Room::of(9, Some(1000), Some(7)).bytes(), Some(0));
        assert_eq!(Room::of(0, Some(10), Some(700)), Room::OnDisk(9));
    }
}

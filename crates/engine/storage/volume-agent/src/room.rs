//! The division of a disk that the volumes share with the kubelet.

use engenho_replica_store::Space;

/// The kubelet's part of the disk of the volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KubeletShare {
    /// The free space below which the node has disk pressure.
    pub threshold_bytes: u64,
    /// The size of the container images that can be removed.
    pub unused_image_bytes: u64,
}

/// One reading of the disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    pub space: Space,
    pub snapshot_bytes: u64,
    pub kubelet: KubeletShare,
}

impl Room {
    /// Returns the part of the eviction threshold that the host's reserve does not cover.
    fn withheld_bytes(&self) -> u64 {
        self.kubelet.threshold_bytes.saturating_sub(self.space.reserve_bytes)
    }

    /// Returns the space that may be promised to claims.
    pub(crate) fn offered_capacity_bytes(&self) -> u64 {
        let taken_bytes = self.snapshot_bytes.saturating_add(self.withheld_bytes());
        self.space.capacity_bytes.saturating_sub(taken_bytes)
    }

    /// Returns the space for new replicas. It is zero only if writes fail, which is how the leader reads it.
    pub(crate) fn offered_free_bytes(&self) -> u64 {
        if self.space.free_bytes == 0 {
            return 0;
        }
        let bytes = self.space.free_bytes.saturating_add(self.kubelet.unused_image_bytes);
        bytes.saturating_sub(self.withheld_bytes()).max(1)
    }

    /// Returns the size of the images to remove, so that no snapshot has to go before them, and new replicas of
    /// `seeding_bytes` can be copied.
    pub(crate) fn images_to_remove_bytes(&self, seeding_bytes: u64) -> u64 {
        let wanted_bytes = (2 * self.space.reserve_bytes)
            .saturating_add(self.withheld_bytes())
            .saturating_add(seeding_bytes);
        let missing_bytes = wanted_bytes.saturating_sub(self.space.free_bytes);
        missing_bytes.min(self.kubelet.unused_image_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk of 1000 with a reserve of 2, and snapshots of 100.
    fn room(free_bytes: u64, threshold_bytes: u64, unused_image_bytes: u64) -> Room {
        Room {
            space: Space {
                capacity_bytes: 998,
                free_bytes,
                reserve_bytes: 2,
            },
            snapshot_bytes: 100,
            kubelet: KubeletShare {
                threshold_bytes,
                unused_image_bytes,
            },
        }
    }

    #[test]
    fn claims_are_offered_unused_images_but_not_snapshots_or_the_eviction_threshold() {
        let offer = |room: Room| (room.offered_capacity_bytes(), room.offered_free_bytes());
        assert_eq!(offer(room(500, 0, 0)), (898, 500));
        assert_eq!(offer(room(500, 50, 30)), (850, 482));
        assert_eq!(offer(room(10, 50, 0)), (850, 1));
        assert_eq!(offer(room(0, 50, 90)), (850, 0));
    }

    #[test]
    fn images_are_removed_ahead_of_the_threshold_and_for_a_clone() {
        assert_eq!(room(52, 50, 30).images_to_remove_bytes(0), 0);
        assert_eq!(room(50, 50, 30).images_to_remove_bytes(0), 2);
        assert_eq!(room(60, 50, 30).images_to_remove_bytes(20), 12);
        assert_eq!(room(0, 50, 30).images_to_remove_bytes(0), 30);
    }
}

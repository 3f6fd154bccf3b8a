//! The findings of the space guard, for the pod workers, the eviction manager and the kubelet's handle.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use foundation::finding::Finding;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::disk;

/// Reason of the Events and of the waiting state of a pod that has filled a disk.
pub(crate) const REASON: &str = "DiskSpaceExceeded";
/// Time for which the successors of a pod that has filled a disk wait. It is upstream's duration of disk pressure.
const DELAY: Duration = Duration::from_secs(300);

/// The owners of one disk's space, at its last measurement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskCharges {
    /// The free space at that time, with the reservation.
    pub free_bytes: u64,
    /// The preallocated space that the kubelet gives back as the disk fills. It is up to date.
    pub reservation_bytes: u64,
    /// The space of local-path directories, emptyDirs and container layers. Deleted claims are not included.
    pub by_namespace: BTreeMap<String, u64>,
    /// The space by which the claims whose writes are stopped exceed their share.
    pub stopped_bytes: u64,
}

/// Returns the explanation for a claim whose pods may not write.
pub(crate) fn full_claim(claim: &str, volume: &str) -> Finding {
    let message = format!(
        "the claim {claim} has outgrown its share of the node's disk, and the space that is left is promised to \
         others, so containers that mount it cannot write files"
    );
    let remedy = format!(
        "delete files in it, free other space on that disk, or have an administrator raise spec.capacity.storage of \
         the PersistentVolume {volume}"
    );
    Finding::warning("ClaimFull", message, remedy).about("claim", claim)
}

/// State that the space guard shares.
#[derive(Default)]
pub(crate) struct DiskState {
    /// By a directory on the disk.
    charges: Mutex<BTreeMap<PathBuf, DiskCharges>>,
    /// The start of each delay, by the UID of a controller.
    delays: Mutex<BTreeMap<String, Instant>>,
    has_measured: AtomicBool,
    /// The number of calls of [`Self::wake`].
    wakeups: Mutex<u64>,
    woken: Condvar,
    news: Notify,
}

fn controller_of(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true))?;
    Some(&controller.uid)
}

impl DiskState {
    /// Makes the guard look for new pods and claims.
    pub(crate) fn wake(&self) {
        *self.wakeups.lock() += 1;
        self.woken.notify_all();
        self.news.notify_one();
    }

    /// Blocks for at most `limit`. Returns true after a [`Self::wake`] that the caller has not `seen`.
    pub(crate) fn wait(&self, seen: &mut u64, limit: Duration) -> bool {
        let mut wakeups = self.wakeups.lock();
        if *wakeups == *seen {
            self.woken.wait_for(&mut wakeups, limit);
        }
        std::mem::replace(seen, *wakeups) != *wakeups
    }

    /// Waits for the next [`Self::wake`]. Only one task may do so.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Returns true once the guard has measured all disks, or has given up waiting for one. Until then, nobody knows
    /// who has filled a disk.
    pub(crate) fn has_measured(&self) -> bool {
        self.has_measured.load(Ordering::Acquire)
    }

    pub(crate) fn mark_measured(&self) {
        self.has_measured.store(true, Ordering::Release);
    }

    pub(crate) fn set_charges(&self, directory: &Path, charges: DiskCharges) {
        self.charges.lock().insert(directory.to_owned(), charges);
    }

    pub(crate) fn set_reservation(&self, directory: &Path, bytes: u64) {
        if let Some(charges) = self.charges.lock().get_mut(directory) {
            charges.reservation_bytes = bytes;
        }
    }

    pub(crate) fn forget_disk(&self, directory: &Path) {
        self.charges.lock().remove(directory);
    }

    /// Returns the charges of the disk that holds `path`, if it is guarded. Blocks.
    pub(crate) fn charges(&self, path: &Path) -> Option<DiskCharges> {
        let all = self.charges.lock().clone();
        let mut all = all.into_iter();
        Some(all.find(|(directory, _)| disk::is_shared(directory, path))?.1)
    }

    /// Keeps the containers of the pod's controller from starting for a while.
    pub(crate) fn delay_successors(&self, pod: &Pod) {
        let mut delays = self.delays.lock();
        delays.retain(|_, since| since.elapsed() < DELAY);
        delays.extend(controller_of(pod).map(|uid| (uid.to_owned(), Instant::now())));
    }

    /// Returns the reason that the pod's containers must wait.
    pub(crate) fn delay_of(&self, pod: &Pod) -> Option<String> {
        let since = *self.delays.lock().get(controller_of(pod)?)?;
        (since.elapsed() < DELAY).then(|| {
            format!(
                "a pod of the same controller has filled this node's disk, so this one waits for up to {} minutes: \
                 make it write less, or request ephemeral-storage for it",
                DELAY.as_secs() / 60
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_of_the_same_controller_are_delayed() {
        let pod = |uid: &str, controller: bool| -> Pod {
            let owner =
                serde_json::json!({"apiVersion": "v1", "kind": "K", "name": "n", "uid": uid, "controller": controller});
            serde_json::from_value(serde_json::json!({"metadata": {"ownerReferences": [owner]}})).unwrap()
        };
        let state = DiskState::default();
        state.delay_successors(&pod("a", true));
        state.delay_successors(&Pod::default());
        let pods = [pod("a", true), pod("b", true), pod("a", false), Pod::default()];
        assert_eq!(
            pods.map(|pod| state.delay_of(&pod).is_some()),
            [true, false, false, false]
        );
    }
}

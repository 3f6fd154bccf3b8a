//! The share of a disk that volumes take beside the pods and images, and that no eviction frees.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::plan::{Signal, Thresholds};
use crate::disk_state::{DiskCharges, DiskState};
use crate::images::gc::ImageGc;
use crate::stats::StatsProvider;
use crate::volume_store::VolumeStore;
use crate::{blocking, disk};

/// The longest wait for the volumes, whose disk may hang. Evictions for memory wait meanwhile.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The kubelet's part of the disk of the [`VolumeStore`]. It is all zero for a disk that the kubelet does not use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskShare {
    /// The free space below which the node has disk pressure.
    pub threshold_bytes: u64,
    /// The size of the images that can be removed.
    pub unused_image_bytes: u64,
}

/// The place of the volumes among the kubelet's disks.
struct Place {
    signal: Signal,
    space: disk::FsSpace,
    has_images: bool,
}

impl Place {
    /// Blocks.
    fn of(volumes: &Path, root: &Path, images: Option<&Path>) -> Option<Self> {
        let volumes = volumes.ancestors().find(|path| path.exists())?;
        let has_images = images.is_some_and(|images| disk::is_shared(volumes, images));
        let signal = if disk::is_shared(volumes, root) {
            Signal::NodefsAvailable
        } else {
            has_images.then_some(Signal::ImagefsAvailable)?
        };
        Some(Self {
            signal,
            space: disk::space(volumes).ok()?,
            has_images,
        })
    }
}

/// The use of a disk that the volumes share with the kubelet.
#[derive(Debug, Clone, Copy)]
pub(super) struct SharedUsage {
    pub signal: Signal,
    pub volume_bytes: u64,
    pub other_bytes: u64,
}

/// The kubelet's view of the volumes' disk.
pub(crate) struct SharedDisk {
    pub store: Option<Arc<dyn VolumeStore>>,
    pub state: Arc<DiskState>,
    /// The kubelet's root directory.
    pub dir: PathBuf,
    pub stats: Arc<StatsProvider>,
    pub image_gc: Arc<ImageGc>,
    pub thresholds: Thresholds,
    /// Held during a lookup, so that a hung disk takes only one thread.
    pub lookup: Arc<tokio::sync::Mutex<()>>,
}

impl SharedDisk {
    async fn place(&self) -> Option<Place> {
        let (volumes, root) = (self.store.as_ref()?.directory(), self.dir.clone());
        let images = self.stats.images_dir().await;
        let turn = self.lookup.clone().lock_owned().await;
        let find = move || {
            let _turn = turn;
            Place::of(&volumes, &root, images.as_deref())
        };
        blocking::run("volume disk lookup", find).await?
    }

    pub(crate) async fn share(&self) -> DiskShare {
        let Some(place) = self.place().await else {
            return DiskShare::default();
        };
        let mut share = DiskShare {
            threshold_bytes: self.thresholds.highest(place.signal, place.space.capacity),
            unused_image_bytes: 0,
        };
        if place.has_images {
            share.unused_image_bytes = self.image_gc.unused_bytes().await;
        }
        share
    }

    pub(crate) async fn remove_images(&self, bytes: u64) {
        if self.place().await.is_some_and(|place| place.has_images) {
            self.image_gc.make_room(bytes).await;
        }
    }

    /// Returns the space guard's charges on the disks of the kubelet, by their signal.
    pub(super) async fn charges(&self) -> Vec<(Signal, DiskCharges)> {
        let lookup = async {
            let places = [
                (Signal::NodefsAvailable, Some(self.dir.clone())),
                (Signal::ImagefsAvailable, self.stats.images_dir().await),
            ];
            let state = self.state.clone();
            let turn = self.lookup.clone().lock_owned().await;
            let find = move || {
                let _turn = turn;
                let of_place = |(signal, dir): (Signal, Option<PathBuf>)| Some((signal, state.charges(&dir?)?));
                Vec::from_iter(places.into_iter().filter_map(of_place))
            };
            blocking::run("disk charges lookup", find).await
        };
        let found = tokio::time::timeout(ANSWER_MAX, lookup).await;
        found.ok().flatten().unwrap_or_default()
    }

    /// Returns `None` unless volumes take space on a disk of the kubelet.
    pub(super) async fn usage(&self) -> Option<SharedUsage> {
        let measure = async {
            let place = self.place().await?;
            let volume_bytes = self.store.as_ref()?.used_bytes().await;
            (volume_bytes > 0).then(|| SharedUsage {
                signal: place.signal,
                volume_bytes,
                other_bytes: place.space.used().saturating_sub(volume_bytes),
            })
        };
        tokio::time::timeout(ANSWER_MAX, measure).await.ok()?
    }

    pub(super) async fn reclaim(&self, bytes: u64) -> bool {
        let Some(store) = &self.store else { return false };
        tokio::time::timeout(ANSWER_MAX, store.reclaim(bytes)).await == Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_count_for_the_signal_of_their_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (own, other) = (directory.path(), Path::new("/proc"));
        let place = |root: &Path, images: &Path| {
            Place::of(&own.join("not/created"), root, Some(images)).map(|place| (place.signal, place.has_images))
        };
        assert_eq!(place(own, own), Some((Signal::NodefsAvailable, true)));
        assert_eq!(place(own, other), Some((Signal::NodefsAvailable, false)));
        assert_eq!(place(other, own), Some((Signal::ImagefsAvailable, true)));
        assert_eq!(place(other, other), None);
    }
}

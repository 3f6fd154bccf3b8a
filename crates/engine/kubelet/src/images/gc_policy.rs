//! Image garbage collection policy: selects the images to remove. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_cri::v1::Image;
use foundation::ordered::Order;

/// The times an image was first detected and last used, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ImageRecord {
    pub first_ms: u64,
    pub used_ms: u64,
}

impl ImageRecord {
    /// Returns true if the image has been unused for longer than `age_ms_max`.
    pub(crate) fn is_expired(self, age_ms_max: Option<u64>, now_ms: u64) -> bool {
        age_ms_max.is_some_and(|most| now_ms.saturating_sub(self.first_ms.max(self.used_ms)) > most)
    }
}

/// Disk usage thresholds for image garbage collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageGcPolicy {
    /// Usage of the image file system that triggers image GC (`imageGCHighThresholdPercent`).
    pub high_percent: u64,
    /// Usage at which image GC stops (`imageGCLowThresholdPercent`).
    pub low_percent: u64,
    /// Minimum age of an image before it can be removed (`imageMinimumGCAge`), in milliseconds.
    pub age_ms_min: u64,
    /// Time after which an unused image is removed at any disk usage (`imageMaximumGCAge`), in milliseconds.
    pub age_ms_max: Option<u64>,
}

impl Default for ImageGcPolicy {
    /// Upstream's defaults.
    fn default() -> Self {
        Self {
            high_percent: 85,
            low_percent: 80,
            age_ms_min: 120_000,
            age_ms_max: None,
        }
    }
}

/// Returns the number of bytes to free; 0 below the high threshold.
pub(crate) fn excess(capacity: u64, available: u64, policy: &ImageGcPolicy) -> u64 {
    if capacity == 0 {
        return 0;
    }
    let share = |percent: u64| u64::try_from(u128::from(capacity) * u128::from(percent) / 100).unwrap_or(u64::MAX);
    let used = capacity.saturating_sub(available);
    if used < share(policy.high_percent) {
        return 0;
    }
    share(100 - policy.low_percent.min(100)).saturating_sub(available)
}

/// Records new images and the use of images, and forgets images that no longer exist.
pub(crate) fn update_records(
    records: &mut BTreeMap<String, ImageRecord>,
    images: &[Image],
    used: &BTreeSet<String>,
    now_ms: u64,
) {
    records.retain(|id, _| images.iter().any(|image| image.id == *id));
    for image in images {
        let entry = records.entry(image.id.clone()).or_insert(ImageRecord {
            first_ms: now_ms,
            used_ms: 0,
        });
        if is_used(image, used) {
            entry.used_ms = now_ms;
        }
    }
}

/// Returns the images to remove, least recently used first, until `excess` bytes are freed.
pub(crate) fn plan<'i>(
    images: &'i [Image],
    used: &BTreeSet<String>,
    records: &BTreeMap<String, ImageRecord>,
    excess: u64,
    age_ms_min: u64,
    now_ms: u64,
) -> Vec<&'i Image> {
    let age = |image: &&Image| records.get(&image.id).copied().unwrap_or_default();
    let mut idle: Vec<&Image> = images
        .iter()
        .filter(|image| !image.pinned && !is_used(image, used))
        .filter(|image| now_ms.saturating_sub(age(image).first_ms) >= age_ms_min)
        .collect();
    idle.order_by_key(|image| (age(image).used_ms, age(image).first_ms));
    let mut freed = 0_u64;
    idle.retain(|image| {
        let is_removed = freed < excess;
        if is_removed {
            freed = freed.saturating_add(image.size);
        }
        is_removed
    });
    idle
}

/// Containers reference their image by ID, digest or tag.
fn is_used(image: &Image, used: &BTreeSet<String>) -> bool {
    let names = image.repo_tags.iter().chain(&image.repo_digests);
    std::iter::once(&image.id).chain(names).any(|name| used.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(id: &str, size: u64) -> Image {
        Image {
            id: id.to_owned(),
            repo_tags: vec![format!("{id}:latest")],
            size,
            ..Image::default()
        }
    }

    #[test]
    fn gc_frees_space_down_to_the_low_threshold() {
        let policy = ImageGcPolicy::default();
        for (available, expected) in [(100, 0), (16, 0), (15, 5), (10, 10), (0, 20)] {
            assert_eq!(excess(100, available, &policy), expected, "{available}");
        }
        assert_eq!(excess(0, 0, &policy), 0);
    }

    #[test]
    fn least_recently_used_images_are_removed_first() {
        let mut images = vec![
            image("old", 10),
            image("used", 10),
            image("new", 10),
            image("recent", 10),
            image("kept", 10),
        ];
        images[4].pinned = true;
        let used: BTreeSet<String> = ["used:latest".to_owned()].into();
        let at = |first_ms, used_ms| ImageRecord { first_ms, used_ms };
        let records: BTreeMap<String, ImageRecord> = [
            ("old", at(0, 5_000)),
            ("used", at(0, 9_000)),
            ("new", at(900_000, 0)),
            ("recent", at(0, 800_000)),
            ("kept", at(0, 0)),
        ]
        .map(|(id, records)| (id.to_owned(), records))
        .into();
        let go = |excess| {
            let planned = plan(&images, &used, &records, excess, 120_000, 1_000_000);
            planned.iter().map(|image| image.id.clone()).collect::<Vec<_>>()
        };
        assert_eq!(go(0), [""; 0]);
        assert_eq!(go(5), ["old"]);
        assert_eq!(go(11), ["old", "recent"]);
        assert_eq!(go(1000), ["old", "recent"]);
    }

    #[test]
    fn records_of_removed_images_are_dropped() {
        let mut records = BTreeMap::new();
        let used: BTreeSet<String> = ["b".to_owned()].into();
        update_records(&mut records, &[image("a", 1), image("b", 1)], &used, 5);
        update_records(&mut records, &[image("b", 1)], &BTreeSet::new(), 7);
        let kept = ImageRecord {
            first_ms: 5,
            used_ms: 5,
        };
        assert_eq!(records, [("b".to_owned(), kept)].into());
    }

    #[test]
    fn maximum_age_counts_from_the_last_use_or_the_detection() {
        for (first_ms, used_ms, expected) in [(10, 0, true), (10, 39, true), (10, 40, false), (50, 0, false)] {
            let record = ImageRecord { first_ms, used_ms };
            assert_eq!(record.is_expired(Some(60), 100), expected);
            assert!(!record.is_expired(None, 100));
        }
    }
}

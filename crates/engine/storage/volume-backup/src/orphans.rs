//! The images and directories on this machine that may hold a claim's data without being its volume. Everything here
//! blocks.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::ensure;
use engenho_mounts::local_path::LocalVolume;
use engenho_replica_store::Entry;
use foundation::finding::Finding;
use serde::{Deserialize, Serialize};

use crate::mount::MountedImage;
use crate::tree;

/// Number of entries after which the search for a directory's last change gives up.
const ENTRIES_MAX: u64 = 1_000_000;
/// Number of images that `engenho status` names.
const NAMED_MAX: usize = 10;
/// The time of a change that may be later than any backup.
pub(crate) const UNKNOWN_MS: u64 = u64::MAX;

/// An image or a local-path directory with data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Orphan {
    /// The name in `engenho volume list`.
    pub name: String,
    /// Its last claim, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    pub is_image: bool,
    /// Time of the last change, or [`UNKNOWN_MS`].
    pub changed_ms: u64,
}

impl Orphan {
    /// Returns `None` if there is no image, or one that a resync has left incomplete.
    pub(crate) fn of_image(entry: &Entry) -> Option<Self> {
        let image = entry.image.as_ref().filter(|_| !is_incomplete(entry))?;
        Some(Self {
            name: entry.volume.clone(),
            claim: claim_of(entry),
            is_image: true,
            changed_ms: changed_ns(image).map_or(UNKNOWN_MS, |ns| ns / 1_000_000),
        })
    }

    /// Returns `None` for an empty directory.
    pub(crate) fn of_directory(volume: &LocalVolume) -> Option<Self> {
        // A program can set the modification time of a file, but not the time of its inode's change.
        let changed_ms = last_change_ms(&volume.path, |entry| (entry.ctime(), entry.ctime_nsec()))?;
        Some(Self {
            name: volume.name.clone(),
            claim: volume.claim.clone(),
            is_image: false,
            changed_ms,
        })
    }
}

/// Returns the latest time of a tree's entries, or [`UNKNOWN_MS`]. Returns `None` for an empty directory.
fn last_change_ms(root: &Path, time: fn(&Metadata) -> (i64, i64)) -> Option<u64> {
    let mut entries = 0;
    let mut changed_ms = 0;
    let walked = tree::walk(root, &mut |_, metadata| {
        let (seconds, nanoseconds) = time(metadata);
        let ms = seconds.saturating_mul(1_000).saturating_add(nanoseconds / 1_000_000);
        changed_ms = changed_ms.max(u64::try_from(ms).unwrap_or(0));
        entries += 1;
        ensure!(entries <= ENTRIES_MAX, "too many entries");
        Ok(())
    });
    (entries > 1 || walked.is_err()).then(|| walked.map_or(UNKNOWN_MS, |()| changed_ms))
}

/// Returns the last modification of a file in a tree, or 0. A restore and a move preserve that time.
pub(crate) fn modified_ms(root: &Path) -> u64 {
    last_change_ms(root, |entry| (entry.mtime(), entry.mtime_nsec())).unwrap_or(0)
}

/// As [`modified_ms`], for the files in an unused image. The image's own time would count a mere unmount.
pub(crate) fn image_modified_ms(image: &Path, fs_type: Option<&str>) -> u64 {
    let written_ms = changed_ns(image).map_or(UNKNOWN_MS, |ns| ns / 1_000_000);
    match fs_type.and_then(|fs_type| MountedImage::read_only(image, fs_type).ok()) {
        Some(mounted) => modified_ms(&mounted.root()).min(written_ms),
        None => written_ms,
    }
}

/// Returns a finding for each image that two searches in a row have found. One that is being created or deleted can look
/// orphaned once.
pub(crate) fn image_findings(found: &[Orphan], earlier: &[Orphan]) -> Vec<Finding> {
    let describe = |Orphan { name, claim, .. }: &Orphan| {
        let owner = claim.as_ref().map(|claim| format!(" of the claim {claim}"));
        let message = format!(
            "the image {name}{} is on this machine, but no volume uses it; after a restore of the cluster it can be \
             newer than the claim's data",
            owner.unwrap_or_default()
        );
        let remedy = format!(
            "see `engenho volume list`, and then `engenho volume adopt {name}` or `engenho volume delete {name}`"
        );
        Finding::warning("VolumeOrphaned", message, remedy)
    };
    let lasting = found
        .iter()
        .filter(|orphan| orphan.is_image && earlier.contains(orphan));
    lasting.take(NAMED_MAX).map(describe).collect()
}

/// Returns the claim in an image's label.
pub(crate) fn claim_of(entry: &Entry) -> Option<String> {
    let label = entry.label.as_ref().filter(|label| !label.claim.is_empty())?;
    Some(format!("{}/{}", label.namespace, label.claim))
}

/// Returns whether an image is known not to be a state that its volume once had.
pub(crate) fn is_incomplete(entry: &Entry) -> bool {
    let replica = entry.metadata.as_deref().map(engenho_replication::describe);
    matches!(replica, Some(Ok(replica)) if !replica.complete)
}

/// Returns the time of the last write to an image, in nanoseconds since the Unix epoch.
pub(crate) fn changed_ns(image: &Path) -> Option<u64> {
    let since = image.metadata().ok()?.modified().ok()?;
    u64::try_from(since.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_image_that_stays_orphaned_and_unchanged_is_warned_of() {
        let orphan = |name: &str, is_image, changed_ms| Orphan {
            name: name.to_owned(),
            claim: Some("shop/data".to_owned()),
            is_image,
            changed_ms,
        };
        let earlier = [
            orphan("old", true, 1),
            orphan("written", true, 1),
            orphan("directory", false, 1),
        ];
        let found = [
            orphan("new", true, 1),
            orphan("written", true, 2),
            earlier[0].clone(),
            earlier[2].clone(),
        ];
        let warnings = image_findings(&found, &earlier);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(
            warnings[0]
                .message
                .starts_with("the image old of the claim shop/data is"),
            "{warnings:?}"
        );
    }
}

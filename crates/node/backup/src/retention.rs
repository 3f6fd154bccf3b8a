//! Names, listing and retention of automatic snapshots.
//!
//! Directories and buckets are shared, and member names repeat across clusters. A member therefore counts and deletes
//! only the snapshots whose names carry its own name, cluster and epoch.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use engenho_admin::snapshot::{EXTENSION, SnapshotFile};
use foundation::human::rfc3339;
use revoada::MembershipView;
use revoada_core::{ClusterId, Hash32};

/// Start of the name of a scheduled snapshot.
pub(super) const AUTOMATIC: &str = "auto.";

/// Start of the name of the snapshot that undoes a Kubernetes upgrade.
const BEFORE_UPGRADE: &str = "before-upgrade.";

/// Returns the snapshots in `dir`, oldest first.
pub fn list(dir: &Path) -> std::io::Result<Vec<SnapshotFile>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let snapshots = paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    let mut saved: Vec<SnapshotFile> = snapshots.filter_map(SnapshotFile::at).collect();
    saved.sort_by(|a, b| (a.created_ms, &a.path).cmp(&(b.created_ms, &b.path)));
    Ok(saved)
}

/// Returns the snapshots beyond the first `keep`, except for the last one of each earlier Kubernetes version: a restore
/// of that is the only way to undo the upgrade. `version` is `None` for a snapshot that cannot be opened.
pub(super) fn expired<T, V: PartialEq>(
    newest_first: &[T],
    keep: usize,
    current: V,
    version: impl Fn(&T) -> Option<V>,
) -> Vec<&T> {
    let is_last_of_version = |position: usize| {
        version(&newest_first[position]).is_some_and(|own| {
            // The nearest one that can be opened.
            own != current && newest_first[..position].iter().rev().find_map(&version) != Some(own)
        })
    };
    let expired = (keep..newest_first.len()).filter(|position| !is_last_of_version(*position));
    expired.map(|position| &newest_first[position]).collect()
}

/// Fails if `series` is of a restored cluster, and its original has added to `saved` within `silence`. The original may
/// then still run, and the restored cluster's older state would pass for its newest snapshot.
pub(super) fn ensure_abandoned(series: &Series, saved: &[SnapshotFile], silence: Duration, now_ms: u64) -> Result<()> {
    let silence_ms = u64::try_from(silence.as_millis()).unwrap_or(u64::MAX);
    let recent = saved
        .iter()
        .filter(|file| series.is_of_original(file.name()) && now_ms.abs_diff(file.created_ms) < silence_ms);
    match recent.max_by_key(|file| file.created_ms) {
        None => Ok(()),
        Some(file) => bail!(
            "the original of this restored or recovered cluster has saved {}, and may still run, so no snapshot is added \
             there before {}: if the original is gone, use `engenho snapshot save` until then, or else choose another folder",
            file.path.display(),
            rfc3339(file.created_ms.saturating_add(silence_ms) / 1000 * 1000)
        ),
    }
}

/// Formats a time for a file name.
pub(super) fn file_time(unix_ms: u64) -> String {
    rfc3339(unix_ms).replace(['-', ':'], "")
}

/// The identity of an epoch. Its number is not enough, because each restore of a snapshot starts the same next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EpochId {
    cluster: ClusterId,
    number: u64,
    /// Hash of the block that began the epoch; `None` in the first one.
    recovery: Option<Hash32>,
}

impl EpochId {
    pub(crate) fn of(view: &MembershipView) -> Self {
        Self {
            cluster: view.chain().cluster(),
            number: view.version().epoch,
            recovery: view.last_recovery().map(|block| block.hash()),
        }
    }
}

/// The automatic snapshots of one member in one epoch: `auto.MEMBER.TIME.CLUSTER-EPOCH[-BLOCK].snapshot`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Series {
    pub member: String,
    pub epoch: EpochId,
}

impl Series {
    pub(crate) fn prefix(&self) -> String {
        format!("{AUTOMATIC}{}.", self.member)
    }

    fn suffix(&self) -> String {
        let EpochId {
            cluster,
            number,
            recovery,
        } = self.epoch;
        let block = recovery.map(|hash| format!("-{}", hash.short())).unwrap_or_default();
        format!(".{}-{number}{block}.{EXTENSION}", cluster.short())
    }

    pub(crate) fn name(&self, unix_ms: u64) -> String {
        self.prefix() + &file_time(unix_ms) + &self.suffix()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.matches(name, &self.suffix())
    }

    /// Returns whether the epoch began with a restore or a recovery.
    pub(crate) fn is_restored(&self) -> bool {
        self.epoch.recovery.is_some()
    }

    /// Returns true if this cluster is restored, and `name` is an automatic snapshot of another of its epochs.
    fn is_of_original(&self, name: &str) -> bool {
        let label = name.rsplit('.').nth(1).unwrap_or_default();
        self.is_restored()
            && name.starts_with(AUTOMATIC)
            && label.starts_with(&format!("{}-", self.epoch.cluster.short()))
            && !name.ends_with(&self.suffix())
    }

    /// Returns a name outside every series, so that no release's retention deletes the file. [`expired`] spares only
    /// what this member can still decrypt, and in S3 only what it still has locally.
    pub(crate) fn name_before_upgrade(&self, unix_ms: u64) -> String {
        format!(
            "{BEFORE_UPGRADE}{}.{}{}",
            self.member,
            file_time(unix_ms),
            self.suffix()
        )
    }

    pub(crate) fn is_before_upgrade(&self, name: &str) -> bool {
        name.strip_prefix(BEFORE_UPGRADE)
            .is_some_and(|rest| self.contains(&format!("auto.{rest}")))
    }

    /// Returns true for `auto.MEMBER.TIME.snapshot`. Only its content tells whose snapshot it is.
    pub(crate) fn is_unlabelled(&self, name: &str) -> bool {
        self.matches(name, &format!(".{EXTENSION}"))
    }

    fn matches(&self, name: &str, suffix: &str) -> bool {
        let time = name
            .strip_prefix(&self.prefix())
            .and_then(|rest| rest.strip_suffix(suffix));
        let time = time.and_then(|time| time.strip_suffix('Z'));
        time.is_some_and(|time| time.bytes().all(|byte| byte.is_ascii_digit() || b"T.".contains(&byte)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(member: &str, cluster: u8, number: u64) -> Series {
        let (member, cluster) = (member.to_owned(), ClusterId([cluster; 32]));
        let recovery = (number > 1).then_some(Hash32([1; 32]));
        let epoch = EpochId {
            cluster,
            number,
            recovery,
        };
        Series { member, epoch }
    }

    #[test]
    fn last_snapshot_of_each_earlier_kubernetes_version_is_kept() {
        let versions = [
            Some(36),
            Some(36),
            Some(36),
            None,
            Some(35),
            Some(35),
            Some(34),
            Some(34),
        ];
        let positions = Vec::from_iter(0..versions.len());
        let after = |keep| expired(&positions, keep, 36, |position| versions[*position]);
        assert_eq!(after(2), [&2, &3, &5, &7]);
        assert_eq!(after(5), [&5, &7]);
    }

    #[test]
    fn snapshot_before_an_upgrade_is_in_no_series() {
        let own = series("n1", 1, 1);
        let name = own.name_before_upgrade(1_800_000_000_123);
        assert!(own.is_before_upgrade(&name) && !own.contains(&name) && !own.is_unlabelled(&name));
        assert!(!series("n10", 1, 1).is_before_upgrade(&name) && !own.is_before_upgrade(&own.name(0)));
    }

    #[test]
    fn restored_cluster_waits_until_its_original_is_silent() {
        let (live, drill) = (series("n1", 1, 1), series("n1", 1, 2));
        let mut second_drill = drill.clone();
        second_drill.epoch.recovery = Some(Hash32([2; 32]));
        let may_write = |writer: &Series, earlier: &Series, now_ms| {
            let saved = SnapshotFile {
                path: format!("s3://backups/{}", earlier.name(100_123)).into(),
                created_ms: 100_000,
                bytes: 1,
            };
            ensure_abandoned(writer, &[saved], Duration::from_secs(60), now_ms).is_ok()
        };
        for original in [&live, &series("n2", 1, 1), &series("n1", 1, 3), &second_drill] {
            assert!(!may_write(&drill, original, 159_000), "{original:?}");
            assert!(may_write(&drill, original, 160_000));
        }
        assert!(may_write(&drill, &live, 0), "a wrong clock has dated it");
        for (writer, earlier) in [
            (&live, &drill),
            (&drill, &series("n2", 1, 2)),
            (&drill, &series("n1", 2, 1)),
        ] {
            assert!(may_write(writer, earlier, 100_000), "{writer:?} {earlier:?}");
        }
    }

    #[test]
    fn two_restores_of_one_snapshot_have_separate_series() {
        let (first, mut second) = (series("n1", 1, 2), series("n1", 1, 2));
        second.epoch.recovery = Some(Hash32([2; 32]));
        assert!(first.contains(&first.name(0)));
        assert!(!second.contains(&first.name(0)) && !second.is_unlabelled(&first.name(0)));
    }

    #[test]
    fn series_excludes_other_members_clusters_epochs_and_renamed_copies() {
        let (own, now_ms) = (series("n1", 1, 1), 1_800_000_000_123);
        assert!(own.contains(&own.name(now_ms)) && own.contains(&own.name(0)));
        let others = [series("n10", 1, 1), series("n1", 2, 1), series("n1", 1, 11)].map(|other| other.name(now_ms));
        let copies = [
            own.name(now_ms).replace("Z.", "Z.keep."),
            "auto.n1.before-upgrade.snapshot".to_owned(),
        ];
        for name in others.iter().chain(&copies) {
            assert!(!own.contains(name) && !own.is_unlabelled(name), "{name}");
        }
        let unlabelled = "auto.n1.20270115T080000.123Z.snapshot";
        assert!(own.is_unlabelled(unlabelled) && !own.contains(unlabelled));
    }
}

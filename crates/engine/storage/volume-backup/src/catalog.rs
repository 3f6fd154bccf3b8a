//! The backups in a repository, and their restic tags.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use engenho_restic::{Repository, Snapshot};
use serde::{Deserialize, Serialize};

use crate::{ClaimName, unix_ms};

/// The content of a backup that is a volume's directory tree. A new format needs a new name, and must keep the tags
/// `cluster`, `claim` and `claim-uid`, so that this build refuses it instead of restoring an older backup.
const FILES: &str = "files";
/// The content of a backup that is a raw block volume, in the file [`BLOCK_FILE`].
const BLOCK: &str = "block";
pub(crate) const BLOCK_FILE: &str = "volume.img";
/// The tag of an older release's backup for which a pod's required pre hook could not run.
pub(crate) const WITHOUT_HOOKS: &str = "hooks=skipped";
/// The tag of an older release's backup of a directory that a pod without a pre hook could write to.
pub(crate) const WITH_WRITER: &str = "writer=running";
/// The start of the tag that names a backup's BackupSchedule. Such a backup has `scheduled=false`, so that the retention of
/// an older release leaves it alone.
pub(crate) const SCHEDULE: &str = "schedule=";
/// The start of the tag with the UID of the claim's namespace. Only the backups of Backup objects have it.
pub(crate) const NAMESPACE_UID: &str = "namespace-uid=";
/// With the value `false` on a claim or a PersistentVolume, the schedule skips the volume.
pub(crate) const BACKUP_ANNOTATION: &str = "engenho.io/backup";
/// The start of the tag with [`Backup::version`].
pub(crate) const VERSION: &str = "version=";
/// The start of a recovery point's tag with the ID of a snapshot that it needs.
const NEEDS: &str = "needs=";

/// Returns the tag with which a recovery point protects the snapshot with this full ID from retention.
pub fn names_tag(id: &str) -> String {
    format!("{NEEDS}{id}")
}

/// The snapshots that recovery points need.
#[derive(Debug, Default)]
pub struct Named(BTreeSet<String>);

impl Named {
    /// Reads the tags of the points among `snapshots`.
    pub fn of(snapshots: &[Snapshot]) -> Self {
        let tags = snapshots.iter().flat_map(|snapshot| &snapshot.tags);
        Self(
            tags.filter_map(|tag| tag.strip_prefix(NEEDS))
                .map(str::to_owned)
                .collect(),
        )
    }

    /// Returns whether a point needs the snapshot with this full ID.
    pub fn contains(&self, id: &str) -> bool {
        self.0.contains(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The volume that a backup was made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Source {
    /// The cluster id.
    pub cluster: String,
    /// The claim.
    pub claim: ClaimName,
    /// UID of the claim.
    pub claim_uid: String,
    /// The data's identity: the UID of the claim with which it began, before any restore, move or undeletion. Older
    /// releases have recorded none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub line: String,
    /// Name of the PersistentVolume.
    pub volume: String,
    /// Changes when the volume's directory or image is replaced, such as by a restore or by an empty one.
    pub generation: String,
    /// The node that held the volume.
    pub node: String,
    /// The volume's StorageClass.
    pub storage_class: String,
    /// The volume's capacity, as a quantity.
    pub capacity: String,
    /// The volume's first access mode.
    pub access_mode: String,
    /// True for a raw block volume.
    pub block: bool,
}

impl Source {
    pub(crate) fn tags(&self, is_scheduled: bool) -> Vec<String> {
        vec![
            format!("engenho={}", if self.block { BLOCK } else { FILES }),
            format!("cluster={}", self.cluster),
            format!("claim={}", self.claim),
            format!("claim-uid={}", self.claim_uid),
            format!("line={}", self.line),
            format!("volume={}", self.volume),
            format!("generation={}", self.generation),
            format!("storage-class={}", self.storage_class),
            format!("capacity={}", self.capacity),
            format!("access-mode={}", self.access_mode),
            format!("scheduled={is_scheduled}"),
        ]
    }

    /// Returns whether the data is that of one of these claims, given by UID, or descends from it.
    pub(crate) fn is_of(&self, uids: &[String]) -> bool {
        uids.contains(&self.claim_uid) || uids.contains(&self.line)
    }

    /// Returns whether both are the same directory or image.
    pub(crate) fn is_same_series(&self, other: &Self) -> bool {
        (&self.cluster, &self.claim, &self.volume, &self.generation)
            == (&other.cluster, &other.claim, &other.volume, &other.generation)
    }
}

/// One backup of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// ID of the restic snapshot.
    pub id: String,
    /// Start of the backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Its place among the backups of its claim's name in the repository: the time of its start, or one more than the
    /// highest before it. Older releases have recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The volume.
    #[serde(flatten)]
    pub source: Source,
    /// True if a schedule made the backup, so that retention may delete it.
    pub scheduled: bool,
    /// Total size of the files.
    pub bytes: u64,
    /// The name of its format, if this build cannot restore it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_format: Option<String>,
    /// True if its snapshot file is damaged or missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// True if an older release read it while a pod could write, so that its files may be of different moments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_torn: bool,
}

impl Backup {
    /// Returns the version, for which the time stands in if there is none.
    pub(crate) fn rank(&self) -> u64 {
        self.version.unwrap_or(self.time_ms)
    }

    /// Returns `None` for a snapshot that is not the backup of a claim.
    pub(crate) fn of(snapshot: &Snapshot) -> Option<Self> {
        let tag = |key: &str| {
            let value = snapshot
                .tags
                .iter()
                .find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='));
            value.map(str::to_owned)
        };
        let content = tag("engenho")?;
        let is_unknown = content != FILES && content != BLOCK;
        let tag = |key: &str| tag(key).or_else(|| is_unknown.then(String::new));
        Some(Self {
            id: snapshot.id.clone(),
            time_ms: unix_ms(snapshot.time),
            version: tag("version").and_then(|text| text.parse().ok()),
            source: Source {
                cluster: tag("cluster")?,
                claim: tag("claim")?.parse().ok()?,
                claim_uid: tag("claim-uid")?,
                line: tag("line")
                    .filter(|line| !line.is_empty())
                    .or_else(|| tag("claim-uid"))?,
                volume: tag("volume")?,
                generation: tag("generation")?,
                node: snapshot.host.clone(),
                storage_class: tag("storage-class")?,
                capacity: tag("capacity")?,
                access_mode: tag("access-mode")?,
                block: content == BLOCK,
            },
            scheduled: tag("scheduled").as_deref() == Some("true") || schedule_of(snapshot).is_some(),
            bytes: snapshot.size_bytes,
            unknown_format: is_unknown.then_some(content),
            is_damaged: false,
            may_be_torn: snapshot.tags.iter().any(|tag| tag == WITH_WRITER),
        })
    }
}

/// Returns the [`caveat`] of each backup that has one, by the backup's ID. Blocks.
pub(crate) fn caveats(repository: &Repository) -> Result<BTreeMap<String, &'static str>> {
    let snapshots = repository.list_reporting(drop)?.into_iter();
    Ok(snapshots.filter_map(|it| Some((it.id.clone(), caveat(&it)?))).collect())
}

/// Returns the end of a sentence that says why a backup may be inconsistent.
pub(crate) fn caveat(snapshot: &Snapshot) -> Option<&'static str> {
    if snapshot.tags.iter().any(|tag| tag == WITH_WRITER) {
        return Some("was made while a pod could write to the volume, so a database in it may be unusable");
    }
    lacks_hooks(snapshot).then_some("was made without the pod's hooks, and is at best crash consistent")
}

/// Returns the UID of the namespace of each backup that has recorded it, by the backup's ID. Blocks.
pub(crate) fn namespace_uids(repository: &Repository) -> Result<BTreeMap<String, String>> {
    let tagged = |snapshot: Snapshot| Some((snapshot.id.clone(), namespace_uid(&snapshot)?.to_owned()));
    Ok(repository
        .list_reporting(drop)?
        .into_iter()
        .filter_map(tagged)
        .collect())
}

pub(crate) fn namespace_uid(snapshot: &Snapshot) -> Option<&str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(NAMESPACE_UID))
}

pub(crate) fn schedule_of(snapshot: &Snapshot) -> Option<&str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(SCHEDULE))
}

pub(crate) fn lacks_hooks(snapshot: &Snapshot) -> bool {
    snapshot.tags.iter().any(|tag| tag == WITHOUT_HOOKS)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn source() -> Source {
        Source {
            cluster: "c".into(),
            claim: "shop/data".parse().unwrap(),
            claim_uid: "u".into(),
            line: "u".into(),
            volume: "pvc-u".into(),
            generation: "1".into(),
            node: "n1".into(),
            storage_class: "local-path".into(),
            capacity: "1Gi".into(),
            access_mode: "ReadWriteOnce".into(),
            block: false,
        }
    }

    /// Returns a manual backup of one byte, with an empty ID and the time 0.
    pub(crate) fn backup() -> Backup {
        Backup {
            id: String::new(),
            scheduled: false,
            ..Backup::of(&snapshot(0, 1, "")).unwrap()
        }
    }

    /// Returns a scheduled backup in which `tag` overrides one of the usual tags.
    pub(crate) fn snapshot(second: i64, size_bytes: u64, tag: &str) -> Snapshot {
        Snapshot {
            id: second.to_string(),
            time: jiff::Timestamp::from_second(second).unwrap(),
            host: "n1".into(),
            paths: Vec::new(),
            tags: [vec![tag.to_owned()], source().tags(true)].concat(),
            files: 1,
            size_bytes,
            added_bytes: 0,
        }
    }

    #[test]
    fn tags_of_existing_repositories_are_understood() {
        let tags = "cluster=c claim=shop/data claim-uid=u volume=pvc-u generation=1 storage-class=local-path \
                    capacity=1Gi access-mode=ReadWriteOnce scheduled=true";
        for (content, block) in [("engenho=files", false), ("engenho=block", true)] {
            let mut stored = snapshot(1, 1, "");
            stored.tags = tags.split(' ').chain([content]).map(str::to_owned).collect();
            let backup = Backup::of(&stored).unwrap();
            assert_eq!((backup.source, backup.scheduled), (Source { block, ..source() }, true));
        }
    }

    #[test]
    fn line_and_version_are_read_from_their_tags() {
        let mut stored = snapshot(1, 1, "line=first");
        stored.tags.push("version=7".to_owned());
        let backup = Backup::of(&stored).unwrap();
        assert_eq!((backup.source.line.as_str(), backup.rank()), ("first", 7));
    }

    #[test]
    fn backup_with_a_writer_or_without_hooks_has_a_caveat() {
        let of = |tag: &str| caveat(&snapshot(1, 1, tag));
        assert_eq!(of(""), None);
        assert!(of(WITH_WRITER).unwrap().contains("could write"));
        assert!(of(WITHOUT_HOOKS).unwrap().contains("hooks"));
    }

    proptest::proptest! {
        #[test]
        fn tags_round_trip_beside_foreign_ones(tag in "(claim|volume|)_.*") {
            assert_eq!(Backup::of(&snapshot(1, 1, &tag)).unwrap().source, source());
        }
    }
}

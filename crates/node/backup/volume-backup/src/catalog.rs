//! The backups in a repository: their restic tags, the choice of one to restore, and retention.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use engenho_restic::{Repository, Retention, Snapshot};
use serde::{Deserialize, Serialize};

use crate::{ClaimName, Keep, now_ms, unix_ms};

/// The content of a backup that is a volume's directory tree. A new format needs a new name, and must keep the tags
/// `cluster`, `claim` and `claim-uid`, so that this build refuses it instead of restoring an older backup.
const FILES: &str = "files";
/// The content of a backup that is a raw block volume, in the file [`BLOCK_FILE`].
const BLOCK: &str = "block";
pub(crate) const BLOCK_FILE: &str = "volume.img";
/// The tag of a backup for which a pod's required pre hook could not run.
pub(crate) const WITHOUT_HOOKS: &str = "hooks=skipped";
/// The tag of a backup of a directory that a pod without a pre hook could write to.
pub(crate) const WITH_WRITER: &str = "writer=running";
/// The start of the tag that names a backup's BackupSchedule. Such a backup has `scheduled=false`, so that the retention of
/// an older release leaves it alone.
pub(crate) const SCHEDULE: &str = "schedule=";
/// The start of the tag with the UID of the claim's namespace. Only the backups of Backup objects have it.
pub(crate) const NAMESPACE_UID: &str = "namespace-uid=";
/// With the value `false` on a claim or a PersistentVolume, the schedule skips the volume.
pub(crate) const BACKUP_ANNOTATION: &str = "engenho.io/backup";
/// Tolerated difference between the clocks of two machines.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;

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
            format!("volume={}", self.volume),
            format!("generation={}", self.generation),
            format!("storage-class={}", self.storage_class),
            format!("capacity={}", self.capacity),
            format!("access-mode={}", self.access_mode),
            format!("scheduled={is_scheduled}"),
        ]
    }

    /// Returns whether backups of both are versions of the same data.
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
}

impl Backup {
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
            source: Source {
                cluster: tag("cluster")?,
                claim: tag("claim")?.parse().ok()?,
                claim_uid: tag("claim-uid")?,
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
        })
    }
}

/// Returns the backups of all claims, oldest first. Blocks.
pub fn list(repository: &Repository) -> Result<Vec<Backup>> {
    Ok(repository.list()?.iter().filter_map(Backup::of).collect())
}

/// As [`list`], for a command, which has no log. `warn` is told of each damaged backup, which may be a claim's newest.
pub fn list_reporting(repository: &Repository, warn: impl Fn(&str)) -> Result<Vec<Backup>> {
    let snapshots = repository.list_reporting(|error| warn(&format!("warning: a backup is left out: {error}")))?;
    Ok(snapshots.iter().filter_map(Backup::of).collect())
}

/// Returns the [`caveat`] of each backup that has one, by the backup's ID. Blocks.
pub(crate) fn caveats(repository: &Repository) -> Result<BTreeMap<String, &'static str>> {
    let snapshots = repository.list_reporting(drop)?.into_iter();
    Ok(snapshots.filter_map(|it| Some((it.id.clone(), caveat(&it)?))).collect())
}

/// Returns the end of a sentence that says why a backup may be inconsistent.
fn caveat(snapshot: &Snapshot) -> Option<&'static str> {
    if snapshot.tags.iter().any(|tag| tag == WITH_WRITER) {
        return Some("was made while a pod could write to the volume, so a database in it may be unusable");
    }
    lacks_hooks(snapshot).then_some("was made without the pod's hooks, and is at best crash consistent")
}

/// Returns the UID of the namespace of each backup that has recorded it, by the backup's ID. Blocks.
pub(crate) fn namespace_uids(repository: &Repository) -> Result<BTreeMap<String, String>> {
    let tagged = |snapshot: Snapshot| {
        let uid = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(NAMESPACE_UID))?;
        Some((snapshot.id.clone(), uid.to_owned()))
    };
    Ok(repository
        .list_reporting(drop)?
        .into_iter()
        .filter_map(tagged)
        .collect())
}

fn schedule_of(snapshot: &Snapshot) -> Option<&str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(SCHEDULE))
}

fn lacks_hooks(snapshot: &Snapshot) -> bool {
    snapshot.tags.iter().any(|tag| tag == WITHOUT_HOOKS)
}

/// Returns the full IDs that start with `prefixes`, also of backups too damaged to be listed. Blocks.
pub fn full_ids(repository: &Repository, prefixes: &[String]) -> Result<BTreeSet<String>> {
    let backups = list(repository)?;
    let full_id = |prefix: &String| {
        by_id(&backups, prefix)
            .map(|backup| backup.id.clone())
            .or_else(|error| {
                let mut damaged = repository.list_damaged()?;
                damaged.retain(|id| !prefix.is_empty() && id.starts_with(prefix));
                let is_unique = damaged.len() == 1 && backups.iter().all(|backup| !backup.id.starts_with(prefix));
                damaged.pop().filter(|_| is_unique).ok_or(error)
            })
    };
    prefixes.iter().map(full_id).collect()
}

/// Returns the backup whose ID starts with `prefix`.
pub fn by_id<'a>(backups: &'a [Backup], prefix: &str) -> Result<&'a Backup> {
    let mut found = backups
        .iter()
        .filter(|backup| !prefix.is_empty() && backup.id.starts_with(prefix));
    match (found.next(), found.next()) {
        (Some(backup), None) => Ok(backup),
        (None, _) => bail!("the repository has no backup {prefix:?}: run `engenho volume backups` to list them"),
        _ => bail!("the IDs of several backups start with {prefix}: give more digits"),
    }
}

/// Returns the backup of `claim` with this ID, or else its newest. Another cluster's is chosen only if there is no doubt.
pub fn choose<'a>(backups: &'a [Backup], cluster: &str, claim: &ClaimName, id: Option<&str>) -> Result<&'a Backup> {
    let backup = find(backups, cluster, claim, id)?;
    if let Some(format) = &backup.unknown_format {
        bail!(
            "backup {:.8} has the unknown format {format:?}: use a newer engenho, or choose another with --backup",
            backup.id
        );
    }
    Ok(backup)
}

fn find<'a>(backups: &'a [Backup], cluster: &str, claim: &ClaimName, id: Option<&str>) -> Result<&'a Backup> {
    if let Some(id) = id {
        let backup = by_id(backups, id)?;
        let owner = &backup.source.claim;
        ensure!(
            owner == claim,
            "backup {id} is of the claim {owner}, not {claim}: pass --from {owner} to use it"
        );
        return Ok(backup);
    }
    let mut found: Vec<&Backup> = backups.iter().filter(|backup| backup.source.claim == *claim).collect();
    if found.iter().any(|backup| backup.source.cluster == cluster) {
        found.retain(|backup| backup.source.cluster == cluster);
    }
    let Some(&newest) = found.last() else {
        bail!("the repository has no backup of {claim}: run `engenho volume backups` to list them");
    };
    let advice = format!("run `engenho volume backups {claim}`, and choose one with --backup");
    ensure!(
        found
            .iter()
            .all(|backup| backup.source.cluster == newest.source.cluster),
        "several clusters have backups of {claim}: {advice}"
    );
    // Retention keeps such a backup, so it would pass for the newest until its date.
    let horizon_ms = now_ms() + CLOCK_SKEW_MS_MAX;
    ensure!(
        newest.time_ms <= horizon_ms || found.iter().all(|backup| backup.time_ms > horizon_ms),
        "backup {:.8} of {claim} is dated in the future by this machine's clock, and may not be the newest: {advice}",
        newest.id
    );
    let has_earlier_data = found
        .iter()
        .any(|backup| backup.bytes > 0 && !backup.source.is_same_series(&newest.source));
    ensure!(
        newest.bytes > 0 || !has_earlier_data,
        "the newest backup of {claim} is empty, unlike those of its earlier volume: {advice}"
    );
    Ok(newest)
}

/// Returns the IDs of the backups of the members' schedules that `latest` makes obsolete.
pub(crate) fn expired(snapshots: Vec<Snapshot>, latest: &Backup, keep: Keep) -> Vec<String> {
    expired_of(snapshots, latest, keep, None)
}

/// As [`expired`], for the backups of a BackupSchedule.
pub(crate) fn expired_of(
    mut snapshots: Vec<Snapshot>,
    latest: &Backup,
    keep: Keep,
    schedule: Option<&str>,
) -> Vec<String> {
    snapshots.retain(|snapshot| schedule_of(snapshot) == schedule);
    // Backups from the future, after a clock was set back, must not take the places of current ones.
    let counts = |backup: Backup| {
        backup.scheduled
            && backup.unknown_format.is_none()
            && backup.source.is_same_series(&latest.source)
            && backup.time_ms <= latest.time_ms
    };
    snapshots.retain(|snapshot| Backup::of(snapshot).is_some_and(counts));
    let Keep {
        last,
        daily,
        weekly,
        monthly,
    } = keep;
    let mut ids = Retention {
        last,
        daily,
        weekly,
        monthly,
        ..Retention::default()
    }
    .expired(&snapshots);
    let last_with_data = snapshots.iter().rfind(|snapshot| snapshot.size_bytes > 0);
    let last_with_hooks = snapshots.iter().rfind(|snapshot| !lacks_hooks(snapshot));
    let mut kept = vec![&latest.id];
    kept.extend(
        last_with_data
            .into_iter()
            .chain(last_with_hooks)
            .map(|snapshot| &snapshot.id),
    );
    ids.retain(|id| !kept.contains(&id));
    ids
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn source() -> Source {
        Source {
            cluster: "c".into(),
            claim: "shop/data".parse().unwrap(),
            claim_uid: "u".into(),
            volume: "pvc-u".into(),
            generation: "1".into(),
            node: "n1".into(),
            storage_class: "local-path".into(),
            capacity: "1Gi".into(),
            access_mode: "ReadWriteOnce".into(),
            block: false,
        }
    }

    /// Returns a scheduled backup in which `tag` overrides one of the usual tags.
    fn snapshot(second: i64, size_bytes: u64, tag: &str) -> Snapshot {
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
    fn retention_deletes_only_older_scheduled_backups_of_the_series() {
        let keep = Keep {
            last: 1,
            ..Keep::default()
        };
        let latest = Backup::of(&snapshot(3, 1, "")).unwrap();
        for tag in [
            "cluster=d",
            "claim=a/b",
            "volume=v",
            "generation=2",
            "scheduled=false",
            "schedule=daily",
            "engenho=image",
        ] {
            let all = vec![
                snapshot(1, 1, tag),
                snapshot(2, 1, ""),
                snapshot(3, 1, ""),
                snapshot(9, 1, ""),
            ];
            assert_eq!(expired(all, &latest, keep), ["2"], "{tag}");
        }
        let named = ["schedule=a", "schedule=b", "", "schedule=a"].into_iter().zip(0..);
        let named = named.map(|(tag, second)| snapshot(second, 1, tag)).collect();
        assert_eq!(expired_of(named, &latest, keep, Some("a")), ["0"]);
        let emptied = vec![snapshot(1, 1, ""), snapshot(2, 0, ""), snapshot(3, 0, "")];
        assert_eq!(expired(emptied, &latest, keep), ["2"]);
        let degraded = vec![
            snapshot(1, 1, ""),
            snapshot(2, 1, WITHOUT_HOOKS),
            snapshot(3, 1, WITHOUT_HOOKS),
        ];
        assert_eq!(expired(degraded, &latest, keep), ["2"]);
    }

    #[test]
    fn backup_with_a_writer_or_without_hooks_has_a_caveat() {
        let of = |tag: &str| caveat(&snapshot(1, 1, tag));
        assert_eq!(of(""), None);
        assert!(of(WITH_WRITER).unwrap().contains("could write"));
        assert!(of(WITHOUT_HOOKS).unwrap().contains("hooks"));
    }

    #[test]
    fn newest_backup_is_chosen_unless_there_is_doubt() {
        for (size, tag, cluster, id, expected) in [
            (1, "", "c", None, Some("2")),
            (1, "", "c", Some("1"), Some("1")),
            (1, "", "c", Some(""), None),
            (1, "", "new", None, Some("2")),
            (1, "cluster=d", "c", None, Some("1")),
            (1, "cluster=d", "new", None, None),
            (1, "claim=a/b", "c", Some("2"), None),
            (0, "volume=v", "c", None, None),
            (1, "engenho=image", "c", None, None),
            (1, "engenho=image", "c", Some("2"), None),
            (1, "engenho=image", "c", Some("1"), Some("1")),
        ] {
            let all = [snapshot(1, 1, ""), snapshot(2, size, tag)].map(|snapshot| Backup::of(&snapshot).unwrap());
            let chosen = choose(&all, cluster, &source().claim, id).ok();
            assert_eq!(
                chosen.map(|backup| backup.id.as_str()),
                expected,
                "{tag} {cluster} {id:?}"
            );
        }
    }

    #[test]
    fn backup_from_the_future_is_not_taken_for_the_newest() {
        let all = [1, 1 << 36].map(|second| Backup::of(&snapshot(second, 1, "")).unwrap());
        let error = choose(&all, "c", &source().claim, None).unwrap_err();
        assert!(error.to_string().contains("future"), "{error}");
        choose(&all[1..], "c", &source().claim, None).expect("only this machine's clock is behind");
    }

    proptest::proptest! {
        #[test]
        fn tags_round_trip_beside_foreign_ones(tag in "(claim|volume|)_.*") {
            assert_eq!(Backup::of(&snapshot(1, 1, &tag)).unwrap().source, source());
        }
    }
}

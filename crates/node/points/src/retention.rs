//! The recovery points and images that retention deletes. It does no I/O.

use std::collections::BTreeSet;

use engenho_restic::{Retention, Snapshot, Unreadable};
use engenho_volume_backup::Keep;
use engenho_volume_backup::catalog::names_tag;
use serde::{Deserialize, Serialize};

use crate::writer::{Listing, StoredImage};
use crate::{Catalog, Summary};

/// The rules of one run of retention.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub keep: Keep,
    pub may_prune: bool,
    /// The hash of the newest snapshot passphrase in the saved kit. One point that it opens stays, however long the kit
    /// is out of date.
    pub saved_passphrase_hash: Option<u32>,
}

/// Returns the tag of the points whose state has the passphrase with this hash.
pub(crate) fn passphrase_tag(hash: u32) -> String {
    format!("passphrase-hash={hash:06x}")
}

/// Returns the newest complete point, or else the newest. Damaged ones do not count.
pub(crate) fn best(catalog: &Catalog) -> Option<&Summary> {
    best_of(catalog.points.iter())
}

fn best_of<'a>(points: impl Iterator<Item = &'a Summary>) -> Option<&'a Summary> {
    let readable = points.filter(|point| !point.is_damaged);
    readable.max_by_key(|point| (point.lacking == 0, point.version))
}

/// Returns the IDs of the scheduled points that no rule keeps.
pub(crate) fn expired_points(listing: &Listing, policy: &Policy) -> Vec<String> {
    let keep = policy.keep;
    let points = &listing.catalog.points;
    let Some(latest) = points.last() else {
        return Vec::new();
    };
    // Points from the future, after a clock was set back, must not take the places of current ones.
    let counted = points
        .iter()
        .filter(|point| point.scheduled && !point.is_damaged && point.time_ms <= latest.time_ms);
    let dated = counted.filter_map(|point| {
        let snapshot = listing.snapshots.iter().find(|snapshot| snapshot.id == point.id)?;
        Some(Snapshot {
            time: jiff::Timestamp::from_millisecond(i64::try_from(point.time_ms).ok()?).ok()?,
            ..snapshot.clone()
        })
    });
    let retention = Retention {
        last: keep.last,
        daily: keep.daily,
        weekly: keep.weekly,
        monthly: keep.monthly,
        ..Retention::default()
    };
    let mut expired = retention.expired(&Vec::from_iter(dated));
    let tag = policy.saved_passphrase_hash.map(passphrase_tag).unwrap_or_default();
    let opened = listing.snapshots.iter().filter(|snapshot| snapshot.tags.contains(&tag));
    let opened = BTreeSet::from_iter(opened.map(|snapshot| &snapshot.id));
    let spared = [
        best(&listing.catalog),
        best_of(points.iter().filter(|point| opened.contains(&point.id))),
    ];
    expired.retain(|id| spared.iter().flatten().all(|point| point.id != *id));
    expired
}

/// Returns the IDs of a cluster's images that no point names. It is none while a snapshot is unidentified.
pub(crate) fn unused_images(listing: &Listing, cluster: &str) -> Vec<String> {
    let mut tags = BTreeSet::from_iter(listing.snapshots.iter().flat_map(|snapshot| &snapshot.tags));
    for unreadable in &listing.unreadable {
        match unreadable {
            Unreadable::Damaged(label) | Unreadable::Missing(label) => tags.extend(&label.tags),
            Unreadable::Unlabelled(_) => return Vec::new(),
        }
    }
    let images = listing.snapshots.iter().filter_map(|one| StoredImage::of(one, cluster));
    let ids = images.map(|image| image.stored.id);
    ids.filter(|id| !tags.contains(&names_tag(id))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(id: &str, tags: &str) -> Snapshot {
        Snapshot {
            id: id.to_owned(),
            time: jiff::Timestamp::UNIX_EPOCH,
            host: String::new(),
            paths: Vec::new(),
            tags: tags.split(' ').chain(["cluster=c"]).map(str::to_owned).collect(),
            files: 0,
            size_bytes: 0,
            added_bytes: 0,
        }
    }

    fn listing(snapshots: Vec<Snapshot>, unreadable: Vec<Unreadable>) -> Listing {
        Listing {
            catalog: Catalog::of(&snapshots, &unreadable, "c"),
            snapshots,
            unreadable,
        }
    }

    #[test]
    fn manual_future_newest_complete_and_the_saved_kits_points_stay() {
        let expired = |points: &[(u64, &str)]| {
            let point = |(version, (time, tags)): (u64, &(u64, &str))| {
                let tags = format!("{tags} engenho-point time={time} version={version} scheduled=true");
                snapshot(&version.to_string(), &tags)
            };
            let keep = Keep {
                last: 1,
                ..Keep::default()
            };
            let policy = Policy {
                keep,
                may_prune: false,
                saved_passphrase_hash: Some(7),
            };
            expired_points(&listing((0..).zip(points).map(point).collect(), Vec::new()), &policy)
        };
        assert_eq!(expired(&[(1, ""), (2, ""), (3, "")]), ["1", "0"]);
        let saved = &passphrase_tag(7);
        assert_eq!(expired(&[(1, saved), (2, saved), (3, ""), (4, "")]), ["2", "0"]);
        assert_eq!(
            expired(&[(1, ""), (2, ""), (3, "lacking=1"), (4, "lacking=1")]),
            ["2", "0"]
        );
        assert_eq!(expired(&[(1, "scheduled=false"), (9, ""), (2, ""), (3, "")]), ["2"]);
    }

    #[test]
    fn image_stays_while_a_damaged_or_unidentified_point_may_name_it() {
        let unused = |unreadable: Vec<Unreadable>| {
            let images = vec![snapshot("i", "engenho-image=key image=id")];
            unused_images(&listing(images, unreadable), "c")
        };
        assert_eq!(unused(Vec::new()), ["i"]);
        assert!(unused(vec![Unreadable::Missing(snapshot("p", &names_tag("i")))]).is_empty());
        assert!(unused(vec![Unreadable::Unlabelled("p".to_owned())]).is_empty());
    }
}

//! The recovery points and images that retention deletes. It does no I/O.

use std::collections::BTreeSet;

use engenho_restic::{Retention, Snapshot, Unreadable};
use engenho_volume_backup::Keep;
use engenho_volume_backup::catalog::names_tag;

use crate::writer::{Listing, StoredImage};
use crate::{Catalog, Summary};

/// Returns the newest complete point, or else the newest. Damaged ones do not count.
pub(crate) fn best(catalog: &Catalog) -> Option<&Summary> {
    let readable = catalog.points.iter().filter(|point| !point.is_damaged);
    readable.max_by_key(|point| (point.lacking == 0, point.version))
}

/// Returns the IDs of the scheduled points that no rule keeps.
pub(crate) fn expired_points(listing: &Listing, keep: Keep) -> Vec<String> {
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
    expired.retain(|id| best(&listing.catalog).is_none_or(|best| best.id != *id));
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
    fn manual_future_and_newest_complete_points_stay() {
        let expired = |points: &[(u64, &str)]| {
            let point = |(version, (time, tags)): (u64, &(u64, &str))| {
                let tags = format!("{tags} engenho-point time={time} version={version} scheduled=true");
                snapshot(&version.to_string(), &tags)
            };
            let keep = Keep {
                last: 1,
                ..Keep::default()
            };
            expired_points(&listing((0..).zip(points).map(point).collect(), Vec::new()), keep)
        };
        assert_eq!(expired(&[(1, ""), (2, ""), (3, "")]), ["1", "0"]);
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

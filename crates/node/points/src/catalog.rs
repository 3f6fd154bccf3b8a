//! The recovery points in a repository, from their restic tags, and the choice of one. It does no I/O.

use anyhow::{Result, anyhow, bail};
use engenho_admin::api::PointSummary as Summary;
use engenho_restic::{Snapshot, Unreadable};
use engenho_volume_backup::catalog::names_tag;
use foundation::ordered::Order;
use serde::{Deserialize, Serialize};

use crate::point::Point;

/// The tag that marks a point. A later format must keep it, and the tags `cluster`, `time` and `version`.
pub(crate) const POINT_TAG: &str = "engenho-point";

pub(crate) fn tag<'a>(snapshot: &'a Snapshot, key: &str) -> Option<&'a str> {
    let mut tags = snapshot.tags.iter();
    tags.find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
}

/// Returns the tags of a point's snapshot. They keep the snapshots that it names from being deleted.
pub(crate) fn tags(point: &Point, version: u64, state_bytes: u64) -> Vec<String> {
    let stored = || point.parts().filter_map(|(_, content)| content.stored());
    let claims = point.claims.iter().filter_map(|part| part.content.stored()).count();
    let mut tags = vec![
        POINT_TAG.to_owned(),
        format!("cluster={}", point.state.cluster_id),
        format!("time={}", point.time_ms()),
        format!("version={version}"),
        format!("scheduled={}", point.scheduled),
        format!("claims={claims}"),
        format!("images={}", stored().count() - claims),
        format!("lacking={}", point.lacks().len()),
        format!(
            "bytes={}",
            stored().fold(state_bytes, |sum, part| sum.saturating_add(part.bytes))
        ),
    ];
    tags.extend(stored().map(|part| names_tag(&part.id)));
    tags
}

/// Returns `None` for a snapshot that is not a point of `cluster`.
pub fn summary_of(snapshot: &Snapshot, cluster: &str) -> Option<Summary> {
    let number = |key: &str| tag(snapshot, key)?.parse().ok();
    if !snapshot.tags.iter().any(|tag| tag == POINT_TAG) || tag(snapshot, "cluster") != Some(cluster) {
        return None;
    }
    Some(Summary {
        id: snapshot.id.clone(),
        time_ms: number("time")?,
        version: number("version")?,
        scheduled: tag(snapshot, "scheduled") == Some("true"),
        claims: number("claims").unwrap_or(0),
        images: number("images").unwrap_or(0),
        lacking: number("lacking").unwrap_or(0),
        bytes: number("bytes").unwrap_or(0),
        is_damaged: false,
    })
}

/// The recovery points of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The points, oldest first.
    pub points: Vec<Summary>,
    /// IDs of the damaged snapshots that have no label, each of which may be a point.
    pub unidentified: Vec<String>,
}

fn shown(time_ms: u64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(i64::try_from(time_ms / 1000).unwrap_or(0)).unwrap_or_default()
}

impl Catalog {
    pub(crate) fn of(snapshots: &[Snapshot], unreadable: &[Unreadable], cluster: &str) -> Self {
        let mut catalog = Self::default();
        let readable = snapshots.iter().filter_map(|snapshot| summary_of(snapshot, cluster));
        catalog.points.extend(readable);
        for one in unreadable {
            match one {
                Unreadable::Unlabelled(id) => catalog.unidentified.push(id.clone()),
                Unreadable::Damaged(label) | Unreadable::Missing(label) => {
                    catalog.points.extend(summary_of(label, cluster).map(|point| Summary {
                        is_damaged: true,
                        ..point
                    }));
                }
            }
        }
        catalog.points.order_by_key(|point| (point.version, point.id.clone()));
        catalog
    }

    /// Returns the only point whose ID begins with `prefix`.
    pub(crate) fn find(&self, prefix: &str) -> Result<&Summary> {
        match Vec::from_iter(self.points.iter().filter(|point| point.id.starts_with(prefix)))[..] {
            [point] if !prefix.is_empty() => Ok(point),
            _ => bail!("no single recovery point has the ID {prefix:.64?}: see `engenho backup list`"),
        }
    }

    /// Returns the newest point, or the newest that is not after the second of `at_ms`. Fails rather than pass over a
    /// damaged one.
    pub fn choose(&self, at_ms: Option<u64>) -> Result<&Summary> {
        let at_seconds = at_ms.map(|at_ms| at_ms / 1000);
        let mut candidates = self.points.iter().rev();
        let chosen = candidates.find(|point| at_seconds.is_none_or(|at| point.time_ms / 1000 <= at));
        let is_named = chosen.is_some_and(|point| at_seconds == Some(point.time_ms / 1000));
        if let Some(id) = self.unidentified.first().filter(|_| !is_named) {
            let choice = chosen.map(|point| format!(", or pass --at {} for the newest known", shown(point.time_ms)));
            bail!(
                "the damaged backup {id:.8} may be a newer recovery point: remove it with `engenho volume forget`{}",
                choice.unwrap_or_default()
            );
        }
        let Some(chosen) = chosen else {
            match self.points.iter().map(|point| point.time_ms).min() {
                Some(oldest) => bail!(
                    "there is no recovery point that old: pass --at {} or a later time",
                    shown(oldest)
                ),
                None => bail!("the backup destination has no recovery point of this cluster: run `engenho backup now`"),
            }
        };
        match chosen.is_damaged {
            true => Err(self.damaged(chosen, "its snapshot file cannot be read")),
            false => Ok(chosen),
        }
    }

    /// Returns the error for a damaged point, which names the one before it.
    pub(crate) fn damaged(&self, point: &Summary, cause: &str) -> anyhow::Error {
        let mut earlier = self.points.iter().rev();
        let earlier = earlier.find(|other| !other.is_damaged && other.time_ms / 1000 < point.time_ms / 1000);
        let choice = earlier.map(|other| format!(", or pass --at {} for an older one", shown(other.time_ms)));
        anyhow!(
            "the recovery point {:.8} of {} is damaged ({cause}): run `engenho volume check --read-data --repair`{}",
            point.id,
            shown(point.time_ms),
            choice.unwrap_or_default()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(times_ms: &[u64]) -> Catalog {
        let point = |(version, time_ms): (u64, &u64)| Summary {
            id: version.to_string(),
            time_ms: *time_ms,
            version,
            ..Summary::default()
        };
        Catalog {
            points: (0..).zip(times_ms).map(point).collect(),
            unidentified: Vec::new(),
        }
    }

    fn chosen(catalog: &Catalog, at_ms: Option<u64>) -> Result<&str, String> {
        let point = catalog.choose(at_ms).map_err(|error| error.to_string())?;
        Ok(&point.id)
    }

    #[test]
    fn printed_time_chooses_its_point_and_a_clock_set_back_hides_none() {
        let catalog = catalog(&[10_700, 90_000, 20_000]);
        assert_eq!(chosen(&catalog, None), Ok("2"));
        assert_eq!(chosen(&catalog, Some(10_000)), Ok("0"));
        assert_eq!(chosen(&catalog, Some(19_999)), Ok("0"));
        assert!(chosen(&catalog, Some(9_999)).unwrap_err().contains("00:00:10Z"));
    }

    #[test]
    fn damaged_point_is_never_passed_over() {
        let mut catalog = catalog(&[10_000, 20_000]);
        catalog.points[1].is_damaged = true;
        for at_ms in [None, Some(25_000)] {
            let error = chosen(&catalog, at_ms).unwrap_err();
            assert!(error.contains("--at 1970-01-01T00:00:10Z"), "{error}");
        }
        assert_eq!(chosen(&catalog, Some(15_000)), Ok("0"));
        catalog.unidentified.push("lost".to_owned());
        assert!(chosen(&catalog, Some(15_000)).is_err());
        assert_eq!(chosen(&catalog, Some(10_000)), Ok("0"));
    }
}

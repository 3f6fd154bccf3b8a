//! The choice of the version of a claim's data that belongs to a time. It does no I/O.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use foundation::human::rfc3339;

use crate::{Origin, Source};

/// Returns whether a backup was made at or before a time. A time in whole seconds is one that a list has printed.
fn is_before(backup: &Source, at_ms: u64) -> bool {
    let end_ms = if at_ms.is_multiple_of(1000) { at_ms + 999 } else { at_ms };
    backup.time_ms <= end_ms || backup.point_ms.is_some_and(|point_ms| point_ms / 1000 <= at_ms / 1000)
}

/// Returns the newest backup at a time, which may be damaged. Within a repository, the order decides and not the clock.
pub(crate) fn newest_backup<'a>(versions: &[&'a Source], at_ms: Option<u64>) -> Option<&'a Source> {
    let mut newest = BTreeMap::new();
    for &version in versions {
        if let Origin::Backup { repository, .. } = &version.origin
            && at_ms.is_none_or(|at_ms| is_before(version, at_ms))
        {
            newest.insert(repository, version);
        }
    }
    newest.into_values().max_by_key(|backup| backup.time_ms)
}

/// Returns the data that is nearest in time to `at_ms`, or else the newest. `uid` is that of the claim at that time.
///
/// A backup lacks the writes up to that time, and kept data has those until the claim's deletion. Data that a restore
/// has replaced competes only for a time within that restore, so that a repeated restore makes the same choice.
pub(crate) fn choose<'a>(versions: &[&'a Source], uid: &str, at_ms: Option<u64>) -> Option<&'a Source> {
    let backup = newest_backup(versions, at_ms);
    let kept = versions
        .iter()
        .copied()
        .filter(|it| matches!(it.origin, Origin::Kept(_)));
    let Some(at_ms) = at_ms else {
        let deleted = kept.filter(|it| it.replaced_ms.is_none());
        return backup.into_iter().chain(deleted).max_by_key(|it| it.time_ms);
    };
    let own = kept.filter(|it| it.claim_uids.iter().any(|known| known == uid));
    let own = own.filter(|it| it.replaced_ms.is_none() || at_ms <= it.time_ms);
    let own = own.min_by_key(|it| {
        (
            it.claim_uids.first().is_none_or(|last| last != uid),
            it.time_ms.abs_diff(at_ms),
        )
    });
    let (Some(backup), Some(kept)) = (backup, own) else {
        return backup.or(own);
    };
    let is_kept_nearer = match kept.replaced_ms {
        Some(began_ms) => began_ms <= at_ms,
        None => kept.time_ms.abs_diff(at_ms) < at_ms.saturating_sub(backup.time_ms),
    };
    Some(if is_kept_nearer { kept } else { backup })
}

/// Fails for data that cannot be restored, so that an older backup never takes its place unasked.
pub(crate) fn require_intact(chosen: &Source, versions: &[&Source]) -> Result<()> {
    let Some(problem) = &chosen.problem else {
        return Ok(());
    };
    let mut older = versions.to_vec();
    older.retain(|it| it.problem.is_none() && it.time_ms < chosen.time_ms);
    let choice =
        newest_backup(&older, None).map(|it| format!(", or pass --at {} for an older one", rfc3339(it.time_ms)));
    let (data, remedy) = match chosen.origin {
        Origin::Kept(_) => ("kept data", "check `kubectl get nodes,pv`, and repeat the command"),
        Origin::Backup { .. } => ("backup", "run `engenho volume check --read-data --repair`"),
    };
    bail!(
        "the {data} of the claim {} from {} {problem}: {remedy}{}",
        chosen.claim,
        rfc3339(chosen.time_ms),
        choice.unwrap_or_default()
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn backup(seconds: u64) -> Source {
        Source {
            origin: Origin::Backup {
                repository: None,
                id: format!("b{seconds}"),
            },
            ..kept(seconds, "u")
        }
    }

    pub(crate) fn kept(seconds: u64, uid: &str) -> Source {
        Source {
            claim: "data".into(),
            origin: Origin::Kept(format!("k{seconds}")),
            time_ms: seconds * 1000,
            claim_uids: vec![uid.into()],
            ..Source::default()
        }
    }

    fn chosen(all: &[Source], at_seconds: Option<u64>) -> Option<u64> {
        let at_ms = at_seconds.map(|seconds| seconds * 1000);
        choose(&Vec::from_iter(all), "u", at_ms).map(|source| source.time_ms / 1000)
    }

    #[test]
    fn nearest_version_of_the_claim_itself_wins() {
        let all = [backup(10), backup(100), kept(200, "u"), kept(150, "namesake")];
        for (at, expected) in [
            (None, 200),
            (Some(199), 200),
            (Some(140), 100),
            (Some(99), 10),
            (Some(5), 200),
        ] {
            assert_eq!(chosen(&all, at), Some(expected), "{at:?}");
        }
        assert_eq!(chosen(&all[..2], Some(5)), None);
    }

    #[test]
    fn replaced_data_only_undoes_its_restore() {
        let replaced = Source {
            replaced_ms: Some(190_500),
            ..kept(200, "u")
        };
        let all = [backup(10), replaced];
        for (at, expected) in [(None, 10), (Some(190), 10), (Some(191), 200), (Some(201), 10)] {
            assert_eq!(chosen(&all, at), Some(expected), "{at:?}");
        }
    }

    #[test]
    fn backup_counts_from_the_time_of_its_recovery_point() {
        let named = Source {
            point_ms: Some(50_900),
            ..backup(60)
        };
        let all = [backup(10), named, kept(61, "u")];
        assert_eq!(chosen(&all, Some(50)), Some(60));
        assert_eq!(chosen(&all[..2], Some(49)), Some(10));
    }

    #[test]
    fn damaged_backup_is_refused_and_names_the_one_before() {
        let damaged = Source {
            problem: Some("is damaged".into()),
            ..backup(20)
        };
        let versions = [&backup(10), &damaged];
        let error = require_intact(choose(&versions, "u", None).unwrap(), &versions).unwrap_err();
        assert!(error.to_string().contains("--at 1970-01-01T00:00:10"), "{error}");
    }
}

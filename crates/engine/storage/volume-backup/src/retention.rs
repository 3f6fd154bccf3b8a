//! Deletion of backups, by retention or on request. Neither destroys the last restorable backup of a line unasked,
//! or one that a recovery point needs. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use engenho_restic::{Repository, Retention, Snapshot};
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::failure::refused;
use foundation::ordered::Order;

use crate::Keep;
use crate::catalog::{Backup, Named, lacks_hooks, schedule_of};
use crate::lineage::Catalog;
use crate::transfer::{self, Transfer};

/// Number of a line's remaining backups that are read in search of one that restores.
const CANDIDATES_MAX: usize = 16;

/// Returns a backup among `ids` that restores, although none that remains of its line does.
fn last_good<'a>(repository: &Repository, catalog: &'a Catalog, ids: &[String]) -> Result<Option<&'a Backup>> {
    let readable = catalog.backups.iter().filter(|backup| !backup.is_damaged);
    let (doomed, remaining): (Vec<&Backup>, Vec<&Backup>) = readable.partition(|backup| ids.contains(&backup.id));
    let mut lines = BTreeMap::<_, Vec<&Backup>>::new();
    for backup in doomed {
        let source = &backup.source;
        let key = (
            &source.cluster,
            &source.claim,
            &source.line,
            backup.bytes > 0,
            backup.may_be_torn,
        );
        lines.entry(key).or_default().push(backup);
    }
    'lines: for ((cluster, claim, line, has_data, may_be_torn), doomed) in lines {
        let Some(newest) = doomed.last() else { continue };
        let uids = [line.clone(), newest.source.claim_uid.clone()];
        let mut candidates = remaining.clone();
        candidates.retain(|other| {
            (&other.source.cluster, &other.source.claim) == (cluster, claim)
                && other.source.is_of(&uids)
                && (other.bytes > 0 || !has_data)
                && (!other.may_be_torn || may_be_torn)
        });
        // The closest version shares the most data, which need not be read.
        candidates.order_by_key(|other| other.rank().abs_diff(newest.rank()));
        let ids = Vec::from_iter(doomed.iter().map(|backup| backup.id.clone()));
        for candidate in candidates.into_iter().take(CANDIDATES_MAX) {
            if repository.can_replace(&candidate.id, &ids)? {
                continue 'lines;
            }
        }
        for backup in doomed.into_iter().rev() {
            match repository.verify(&backup.id) {
                Ok(_) => return Ok(Some(backup)),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(None)
}

/// Returns the backup that forbids the deletion of `ids`.
fn obstacle<'a>(
    repository: &Repository,
    catalog: &'a Catalog,
    ids: &[String],
    consent: Consent,
) -> Result<Option<&'a Backup>> {
    // A repository has no place for deleted backups.
    if disposal::decide(Copies::Last, Custody::Impossible, consent) == Verdict::Destroy {
        return Ok(None);
    }
    last_good(repository, catalog, ids)
}

/// Fails unless the backups with these full IDs may be deleted on request. `override_advice` says how to give
/// [`Consent::Named`].
pub fn check_forget(
    repository: &Repository,
    catalog: &Catalog,
    ids: &[String],
    consent: Consent,
    override_advice: &str,
) -> Result<()> {
    if consent != Consent::Named {
        let named = Named::of(&repository.list_reporting(drop)?);
        if let Some(id) = ids.iter().find(|id| named.contains(id)) {
            return Err(refused(format!(
                "refusing to delete {id:.8}, which a recovery point needs: wait until that point expires, or \
                 {override_advice}"
            )));
        }
    }
    match obstacle(repository, catalog, ids, consent)? {
        None => Ok(()),
        Some(last) => Err(refused(format!(
            "refusing to delete {:.8}, the last backup of {} that can be restored: make a new backup first, or \
             {override_advice}",
            last.id, last.source.claim
        ))),
    }
}

/// Returns the IDs of the backups that `latest` makes obsolete: those of a BackupSchedule, or else of the members'.
pub(crate) fn expired(
    transfer: &Transfer<'_>,
    latest: &Backup,
    keep: Keep,
    schedule: Option<&str>,
) -> Result<Vec<String>> {
    let repository = &transfer.repository;
    let snapshots = repository.list()?;
    let named = Named::of(&snapshots);
    let series = series(&snapshots, latest, schedule);
    if beyond(&series, latest, keep).iter().all(|id| named.contains(id)) {
        return Ok(Vec::new());
    }
    let mut damaged = repository.damaged_among(&Vec::from_iter(series.iter().map(|one| one.id.clone())))?;
    damaged.extend(transfer::known_damage(transfer.data_dir));
    let mut ids = plan(series, latest, keep, &damaged);
    ids.retain(|id| !named.contains(id));
    require_replacement(repository, &Catalog::read(repository)?, &ids)?;
    Ok(ids)
}

/// Deletes the expired backups of the volumes in a cluster's newest recovery point, except those that any point needs.
/// Returns the reasons why some are kept.
pub fn expire_claims(repository: &Repository, cluster: &str, keep: Keep) -> Result<Vec<String>> {
    let snapshots = repository.list()?;
    let named = Named::of(&snapshots);
    let mut all = current_series(&snapshots, cluster);
    all.retain(|(latest, series)| !beyond(series, latest, keep).iter().all(|id| named.contains(id)));
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let members = all.iter().flat_map(|(_, series)| series);
    let damaged = repository.damaged_among(&Vec::from_iter(members.map(|one| one.id.clone())))?;
    let catalog = Catalog::read(repository)?;
    let (mut expired, mut warnings) = (Vec::new(), Vec::new());
    for (latest, series) in all {
        let mut ids = plan(series, &latest, keep, &damaged);
        ids.retain(|id| !named.contains(id));
        match require_replacement(repository, &catalog, &ids) {
            Ok(()) => expired.append(&mut ids),
            Err(error) => warnings.push(format!("{error:#}")),
        }
    }
    repository.forget(&expired)?;
    Ok(warnings)
}

/// Returns each backup in a cluster's newest recovery point, with its series. Those of deleted volumes stay as they are.
fn current_series(snapshots: &[Snapshot], cluster: &str) -> Vec<(Backup, Vec<Snapshot>)> {
    let mut backups = Vec::from_iter(snapshots.iter().filter_map(Backup::of));
    backups.retain(|backup| backup.source.cluster == cluster);
    let points = snapshots.iter().rev().map(|one| Named::of(std::slice::from_ref(one)));
    let mut points = points.filter(|named| !named.is_empty());
    let newest = points.find(|named| backups.iter().any(|backup| named.contains(&backup.id)));
    backups.retain(|backup| newest.as_ref().is_some_and(|named| named.contains(&backup.id)));
    let with_series = backups.into_iter().map(|latest| {
        let series = series(snapshots, &latest, None);
        (latest, series)
    });
    with_series.collect()
}

fn require_replacement(repository: &Repository, catalog: &Catalog, ids: &[String]) -> Result<()> {
    if let Some(last) = obstacle(repository, catalog, ids, Consent::Implied)? {
        bail!(
            "only the expired backup {:.8} of {} can be restored, so it is kept: run \
             `engenho volume check --read-data --repair`, and back the claim up again",
            last.id,
            last.source.claim
        );
    }
    Ok(())
}

/// Returns the backups to which the retention of `latest` applies.
fn series(snapshots: &[Snapshot], latest: &Backup, schedule: Option<&str>) -> Vec<Snapshot> {
    // Backups from the future, after a clock was set back, must not take the places of current ones.
    let counts = |backup: Backup| {
        backup.scheduled
            && backup.unknown_format.is_none()
            && backup.source.is_same_series(&latest.source)
            && backup.time_ms <= latest.time_ms
    };
    let claim = format!("claim={}", latest.source.claim);
    let of_claim = snapshots.iter().filter(|snapshot| snapshot.tags.contains(&claim));
    let found = of_claim.filter(|it| schedule_of(it) == schedule && Backup::of(it).is_some_and(counts));
    found.cloned().collect()
}

/// A damaged backup takes no place of a good one. It expires when it would have if it were good.
fn plan(mut series: Vec<Snapshot>, latest: &Backup, keep: Keep, damaged: &BTreeSet<String>) -> Vec<String> {
    let mut ids = beyond(&series, latest, keep);
    ids.retain(|id| damaged.contains(id));
    series.retain(|snapshot| !damaged.contains(&snapshot.id));
    ids.extend(beyond(&series, latest, keep));
    ids
}

/// Returns the IDs that no rule keeps.
fn beyond(series: &[Snapshot], latest: &Backup, keep: Keep) -> Vec<String> {
    let retention = Retention {
        last: keep.last,
        daily: keep.daily,
        weekly: keep.weekly,
        monthly: keep.monthly,
        ..Retention::default()
    };
    let last_with_data = series.iter().rfind(|snapshot| snapshot.size_bytes > 0);
    let last_with_hooks = series.iter().rfind(|snapshot| !lacks_hooks(snapshot));
    let kept = [last_with_data, last_with_hooks];
    let mut ids = retention.expired(series);
    ids.retain(|id| *id != latest.id && kept.iter().flatten().all(|snapshot| snapshot.id != *id));
    ids
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt;

    use engenho_restic::{BackupRequest, Location};

    use super::*;
    use crate::catalog::WITHOUT_HOOKS;
    use crate::catalog::tests::{snapshot, source};

    fn expired(all: Vec<Snapshot>, last: u32, schedule: Option<&str>, damaged: &[&str]) -> Vec<String> {
        let keep = Keep {
            last,
            ..Keep::default()
        };
        let latest = Backup::of(&snapshot(3, 1, "")).unwrap();
        let damaged = damaged.iter().map(|id| (*id).to_owned()).collect();
        plan(series(&all, &latest, schedule), &latest, keep, &damaged)
    }

    #[test]
    fn retention_deletes_only_older_scheduled_backups_of_the_series() {
        for tag in [
            "cluster=d",
            "claim=a/b",
            "volume=v",
            "generation=2",
            "scheduled=false",
            "schedule=daily",
            "engenho=image",
        ] {
            let all = [(1, tag), (2, ""), (3, ""), (9, "")].map(|(second, tag)| snapshot(second, 1, tag));
            assert_eq!(expired(all.into(), 1, None, &[]), ["2"], "{tag}");
        }
        let named = ["schedule=a", "schedule=b", "", "schedule=a"].into_iter().zip(0..);
        let named = named.map(|(tag, second)| snapshot(second, 1, tag)).collect();
        assert_eq!(expired(named, 1, Some("a"), &[]), ["0"]);
        let emptied = vec![snapshot(1, 1, ""), snapshot(2, 0, ""), snapshot(3, 0, "")];
        assert_eq!(expired(emptied, 1, None, &[]), ["2"]);
        let degraded = [(1, ""), (2, WITHOUT_HOOKS), (3, WITHOUT_HOOKS)].map(|(second, tag)| snapshot(second, 1, tag));
        assert_eq!(expired(degraded.into(), 1, None, &[]), ["2"]);
    }

    #[test]
    fn damaged_backup_takes_no_place_of_a_good_one() {
        let all = || Vec::from_iter((0..=3).map(|second| snapshot(second, 1, "")));
        assert_eq!(expired(all(), 2, None, &[]), ["1", "0"]);
        assert_eq!(expired(all(), 2, None, &["2"]), ["0"]);
        assert_eq!(expired(all(), 2, None, &["1", "2"]), ["1"]);
    }

    #[test]
    fn backup_that_a_recovery_point_needs_outlasts_its_retention() {
        let home = tempfile::tempdir().unwrap();
        let config = crate::config::tests::config_in(&home, "secret");
        let repository = config.open_for_backups(&Default::default(), true).unwrap();
        let save = |tags: Vec<String>| {
            let request = BackupRequest {
                path: "/shop/data".into(),
                tags,
                ..BackupRequest::default()
            };
            let saved = repository.backup_file(&config.passphrase_file, "file", &request);
            saved.unwrap().snapshot.id
        };
        let of_volume = |name: &str| save([vec![format!("volume={name}")], source().tags(true)].concat());
        let point = |id: &str| {
            save(vec![
                "engenho=point".into(),
                "cluster=c".into(),
                crate::catalog::names_tag(id),
            ])
        };
        let [gone, also_gone, needed, _expired, newest] = ["old", "old", "v", "v", "v"].map(of_volume);
        let points = [&also_gone, &needed, &newest].map(|id| point(id));
        let keep = Keep {
            last: 1,
            ..Keep::default()
        };
        let remaining = || {
            assert!(expire_claims(&repository, "c", keep).unwrap().is_empty());
            BTreeSet::from_iter(Catalog::read(&repository).unwrap().backups.into_iter().map(|it| it.id))
        };
        assert_eq!(
            remaining(),
            [&gone, &also_gone, &needed, &newest].map(String::clone).into()
        );
        let catalog = Catalog::read(&repository).unwrap();
        let may_forget =
            |consent| check_forget(&repository, &catalog, std::slice::from_ref(&needed), consent, "").is_ok();
        assert!(!may_forget(Consent::Implied) && may_forget(Consent::Named));
        repository.forget(&points[..2]).unwrap();
        assert_eq!(remaining(), [gone, also_gone, newest].into());
    }

    #[test]
    fn backup_that_may_be_torn_does_not_replace_one_of_one_moment() {
        let home = tempfile::tempdir().unwrap();
        let config = crate::config::tests::config_in(&home, "secret");
        let repository = config.open_for_backups(&Default::default(), true).unwrap();
        let [torn, whole] = [crate::catalog::WITH_WRITER, "version=1"].map(|tag| {
            let request = BackupRequest {
                path: "/shop/data".into(),
                tags: [source().tags(false), vec![tag.to_owned()]].concat(),
                ..BackupRequest::default()
            };
            let saved = repository.backup_file(&config.passphrase_file, "file", &request);
            saved.unwrap().snapshot.id
        });
        let catalog = Catalog::read(&repository).unwrap();
        let may_forget = |id| check_forget(&repository, &catalog, &[id], Consent::Implied, "").is_ok();
        assert!(may_forget(torn) && !may_forget(whole));
    }

    #[test]
    fn last_backup_that_restores_is_deleted_only_by_name() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let repository = Repository::open_or_create(Location::Directory(at("repository")), "secret").unwrap();
        let request = BackupRequest {
            path: "/shop/data".into(),
            tags: source().tags(false),
            ..BackupRequest::default()
        };
        fs::create_dir(at("in")).unwrap();
        let [older, newer] = [1 << 10, 1 << 16].map(|bytes| {
            let content = Vec::from_iter((0..bytes).map(|_| fastrand::u8(..)));
            fs::write(at(&format!("in/{bytes}")), content).unwrap();
            repository.backup(&at("in"), &request).unwrap().snapshot.id
        });
        let may_forget = |ids: &[&String], consent| {
            let ids = Vec::from_iter(ids.iter().map(|id| (*id).clone()));
            check_forget(&repository, &Catalog::read(&repository).unwrap(), &ids, consent, "").is_ok()
        };
        assert!(may_forget(&[&older], Consent::Implied) && may_forget(&[&newer], Consent::Implied));
        assert!(!may_forget(&[&older, &newer], Consent::Implied));

        let damage = &mut |relative: &std::path::Path, metadata: &fs::Metadata| {
            if metadata.len() > 1 << 16 {
                let pack = fs::File::options()
                    .write(true)
                    .open(at("repository/data").join(relative))?;
                pack.write_all_at(b"damage", 100)?;
            }
            Ok(())
        };
        crate::tree::walk(&at("repository/data"), damage).unwrap();
        assert!(!may_forget(&[&older], Consent::Implied));
        assert!(may_forget(&[&older], Consent::Named) && may_forget(&[&newer], Consent::Implied));
    }
}

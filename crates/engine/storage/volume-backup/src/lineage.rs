//! The versions of each claim's data in a repository, and the choice of the one to restore.
//!
//! A line is the data that one claim name has had through restores, moves and undeletions. The choice fails whenever
//! the backup that it would return may not be the newest of that line.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use engenho_restic::{Repository, Unreadable};
use engenho_volume_api::former_claims;
use foundation::human::rfc3339;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::catalog::Backup;
use crate::{ClaimName, now_ms};

/// Tolerated difference between the clocks of two machines.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;
/// Number of backups that an error offers.
const OFFERED_MAX: usize = 3;
const REPAIR: &str = "run `engenho volume check --read-data --repair`";

/// The backups of a repository, including those whose snapshot file cannot be read.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// In the order of their versions.
    pub backups: Vec<Backup>,
    /// IDs of the damaged snapshots of which nothing is known. Each may be the newest backup of any claim.
    pub unlabelled: Vec<String>,
}

/// Returns the UIDs of a claim, and of the claims that had the data of its `volume` before. The last is the data's identity.
pub(crate) fn line_of(claim: &PersistentVolumeClaim, volume: Option<&PersistentVolume>) -> Vec<String> {
    let former = volume.into_iter().flat_map(former_claims).map(str::to_owned);
    claim.metadata.uid.clone().into_iter().chain(former).collect()
}

/// Returns whether a backup is of a claim's present data. `line` is as in [`Catalog::choose`].
pub(crate) fn continues(line: &[String], backup: &Backup) -> bool {
    // An older release has recorded only the claim.
    line.contains(&backup.source.claim_uid) && (backup.version.is_none() || line.last() == Some(&backup.source.line))
}

impl Catalog {
    /// Blocks.
    pub fn read(repository: &Repository) -> Result<Self> {
        let (snapshots, unreadable) = repository.list_with_unreadable()?;
        Ok(Self::of(snapshots.iter().filter_map(Backup::of).collect(), unreadable))
    }

    pub(crate) fn of(mut backups: Vec<Backup>, unreadable: Vec<Unreadable>) -> Self {
        let mut unlabelled = Vec::new();
        let mut missing: Vec<Backup> = Vec::new();
        let unusable = |backup| Backup {
            is_damaged: true,
            ..backup
        };
        for one in unreadable {
            match one {
                Unreadable::Damaged(label) => backups.extend(Backup::of(&label).map(unusable)),
                Unreadable::Missing(label) => missing.extend(Backup::of(&label).map(unusable)),
                Unreadable::Unlabelled(id) => unlabelled.push(id),
            }
        }
        // restic and older releases leave the labels of expired backups behind.
        missing.retain(|lost| {
            let is_later = |other: &Backup| {
                (&other.source.cluster, &other.source.claim) == (&lost.source.cluster, &lost.source.claim)
                    && other.rank() > lost.rank()
            };
            !backups.iter().any(is_later)
        });
        backups.append(&mut missing);
        backups.order_by(|a, b| (a.rank(), a.time_ms, &a.id).cmp(&(b.rank(), b.time_ms, &b.id)));
        Self { backups, unlabelled }
    }

    /// Returns the catalog of only some backups.
    pub(crate) fn filter(&self, is_wanted: impl Fn(&Backup) -> bool) -> Self {
        Self {
            backups: self
                .backups
                .iter()
                .filter(|backup| is_wanted(backup))
                .cloned()
                .collect(),
            unlabelled: self.unlabelled.clone(),
        }
    }

    /// Returns the IDs of the backups whose snapshot file is damaged or missing.
    pub fn damaged(&self) -> Vec<String> {
        let labelled = self.backups.iter().filter(|backup| backup.is_damaged);
        let ids = labelled.map(|backup| &backup.id).chain(&self.unlabelled);
        ids.cloned().collect()
    }

    /// Returns the version of a claim's next backup. It is above all earlier ones, whatever the clock says.
    pub(crate) fn next_version(&self, claim: &ClaimName, now_ms: u64) -> u64 {
        let newest = self.backups.iter().rfind(|backup| backup.source.claim == *claim);
        newest.map_or(0, |newest| newest.rank().saturating_add(1)).max(now_ms)
    }

    /// Returns the full IDs that start with `prefixes`.
    pub fn full_ids(&self, prefixes: &[String]) -> Result<BTreeSet<String>> {
        prefixes.iter().map(|prefix| self.full_id(prefix).cloned()).collect()
    }

    fn full_id(&self, prefix: &str) -> Result<&String> {
        let ids = self.backups.iter().map(|backup| &backup.id).chain(&self.unlabelled);
        let mut found = ids.filter(|id| !prefix.is_empty() && id.starts_with(prefix));
        match (found.next(), found.next()) {
            (Some(id), None) => Ok(id),
            (None, _) => bail!("the repository has no backup {prefix:?}: run `engenho volume backups` to list them"),
            _ => bail!("the IDs of several backups start with {prefix}: give more digits"),
        }
    }

    /// Returns the advice that names a claim's newest backups, except the one with this ID.
    pub fn choices(&self, claim: &ClaimName, except: &str) -> String {
        self.offers(claim, except)
            .unwrap_or_else(|| format!("{REPAIR}, or use another repository"))
    }

    fn offers(&self, claim: &ClaimName, except: &str) -> Option<String> {
        let is_offered = |backup: &&Backup| backup.source.claim == *claim && !backup.is_damaged && backup.id != except;
        let offered = self.backups.iter().rev().filter(is_offered).take(OFFERED_MAX);
        let texts = Vec::from_iter(offered.map(|backup| format!("{:.8} of {}", backup.id, rfc3339(backup.time_ms))));
        (!texts.is_empty()).then(|| {
            format!(
                "choose a backup with --backup ({}), or run `engenho volume backups {claim}` for all",
                texts.join(", ")
            )
        })
    }

    /// Returns the backup of `claim` with this ID, or else its newest. `line` has the UIDs of the present claim and of
    /// those that had its data, and ends with the data's identity. Another cluster's backup is chosen only if there is
    /// no doubt.
    pub fn choose(&self, cluster: &str, claim: &ClaimName, line: &[String], id: Option<&str>) -> Result<&Backup> {
        let backup = match id {
            Some(id) => self.named(claim, id)?,
            None => self.newest(cluster, claim, line)?,
        };
        ensure!(
            !backup.is_damaged,
            "the snapshot file of backup {:.8} of {claim}, from {}, is damaged or missing: {}",
            backup.id,
            rfc3339(backup.time_ms),
            self.offers(claim, "")
                .map_or_else(|| REPAIR.to_owned(), |offers| format!("{REPAIR}, or {offers}"))
        );
        if let Some(format) = &backup.unknown_format {
            bail!(
                "backup {:.8} has the unknown format {format:?}: use a newer engenho, or choose another with --backup",
                backup.id
            );
        }
        Ok(backup)
    }

    fn named(&self, claim: &ClaimName, prefix: &str) -> Result<&Backup> {
        let id = self.full_id(prefix)?;
        let Some(backup) = self.backups.iter().find(|backup| backup.id == *id) else {
            bail!(
                "the snapshot file of backup {id:.8} is damaged: {}",
                self.choices(claim, "")
            );
        };
        let owner = &backup.source.claim;
        ensure!(
            owner == claim,
            "backup {prefix} is of the claim {owner}, not {claim}: pass --from {owner} to use it"
        );
        Ok(backup)
    }

    fn newest(&self, cluster: &str, claim: &ClaimName, line: &[String]) -> Result<&Backup> {
        let advice = self.choices(claim, "");
        if let Some(id) = self.unlabelled.first() {
            bail!(
                "the snapshot file of backup {id:.8} is damaged, and it may be the newest of {claim} until it is \
                 forgotten: {advice}"
            );
        }
        let mut found = Vec::from_iter(self.backups.iter().filter(|backup| backup.source.claim == *claim));
        if found.iter().any(|backup| backup.source.cluster == cluster) {
            found.retain(|backup| backup.source.cluster == cluster);
        }
        let Some(&newest) = found.last() else {
            bail!("the repository has no backup of {claim}: run `engenho volume backups` to list them");
        };
        ensure!(
            found
                .iter()
                .all(|backup| backup.source.cluster == newest.source.cluster),
            "several clusters have backups of {claim}: {advice}"
        );
        let own = found.iter().rfind(|backup| backup.source.is_of(line));
        if let Some(own) = own.filter(|own| own.id != newest.id) {
            bail!(
                "the newest backup of {claim} is {:.8}, but another claim of that name has the newer backup {:.8}: \
                 {advice}",
                own.id,
                newest.id
            );
        }
        // A line that the claim does not know is one that it got after the snapshot from which the cluster was restored.
        ensure!(
            !line.contains(&newest.source.line) || line.last() == Some(&newest.source.line) || newest.version.is_none(),
            "{claim} was restored from other data after its newest backup {:.8}, and has had no backup since: {advice}",
            newest.id
        );
        // Without a version, such a backup would pass for the newest until its date.
        let horizon_ms = now_ms() + CLOCK_SKEW_MS_MAX;
        let is_dated = newest.version.is_some() || newest.time_ms <= horizon_ms;
        ensure!(
            is_dated || found.iter().all(|backup| backup.time_ms > horizon_ms),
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
}

#[cfg(test)]
mod tests {
    use engenho_restic::Snapshot;

    use super::*;
    use crate::catalog::tests::{snapshot, source};

    fn catalog(snapshots: &[Snapshot], unreadable: Vec<Unreadable>) -> Catalog {
        Catalog::of(snapshots.iter().filter_map(Backup::of).collect(), unreadable)
    }

    fn newest(catalog: &Catalog, line: &[&str]) -> Result<String> {
        let line = Vec::from_iter(line.iter().map(|uid| (*uid).to_owned()));
        Ok(catalog.choose("c", &source().claim, &line, None)?.id.clone())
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
            let all = catalog(&[snapshot(1, 1, ""), snapshot(2, size, tag)], Vec::new());
            let chosen = all.choose(cluster, &source().claim, &[], id).ok();
            let chosen = chosen.map(|backup| backup.id.as_str());
            assert_eq!(chosen, expected, "{tag} {cluster} {id:?}");
        }
    }

    #[test]
    fn unreadable_backup_blocks_only_the_claim_of_which_it_may_be_the_newest() {
        for (unreadable, is_blocked) in [
            (Unreadable::Damaged(snapshot(3, 1, "")), true),
            (Unreadable::Missing(snapshot(3, 1, "")), true),
            (Unreadable::Unlabelled("3".into()), true),
            (Unreadable::Damaged(snapshot(1, 1, "")), false),
            (Unreadable::Missing(snapshot(1, 1, "")), false),
            (Unreadable::Damaged(snapshot(3, 1, "claim=a/b")), false),
        ] {
            let all = catalog(&[snapshot(2, 1, "")], vec![unreadable]);
            match newest(&all, &[]) {
                Ok(id) => assert!(id == "2" && !is_blocked, "{all:?}"),
                Err(error) => assert!(is_blocked && error.to_string().contains("--backup (2 of"), "{error}"),
            }
            all.choose("c", &source().claim, &[], Some("2")).unwrap();
        }
    }

    #[test]
    fn newer_backup_is_taken_from_a_successor_and_not_from_a_namesake() {
        let mut later = snapshot(2, 1, "claim-uid=later");
        let of = |later: &Snapshot| catalog(&[snapshot(1, 1, ""), later.clone()], Vec::new());
        assert_eq!(newest(&of(&later), &["u"]).unwrap(), "2");
        later.tags.retain(|tag| !tag.starts_with("line="));
        let error = newest(&of(&later), &["u"]).unwrap_err().to_string();
        assert!(error.contains("the newer backup 2"), "{error}");
        assert_eq!(newest(&of(&later), &["created-again"]).unwrap(), "2");
    }

    #[test]
    fn missing_backup_is_not_hidden_by_a_later_one_of_another_cluster() {
        let present = [snapshot(1, 1, ""), snapshot(3, 1, "cluster=d")];
        let all = catalog(&present, vec![Unreadable::Missing(snapshot(2, 1, ""))]);
        let error = newest(&all, &["u"]).unwrap_err().to_string();
        assert!(error.contains("missing") && error.contains("--repair"), "{error}");
    }

    #[test]
    fn backup_of_replaced_data_is_not_taken_for_the_newest() {
        let blank = |second, line: &str| {
            let mut made = snapshot(second, 1, "claim-uid=new");
            made.tags.insert(0, format!("line={line}"));
            made.tags.push(format!("version={second}000"));
            made
        };
        let mut all = vec![snapshot(1, 1, ""), blank(2, "new")];
        let before = catalog(&all, Vec::new());
        assert_eq!(newest(&before, &["new"]).unwrap(), "2");
        let restored = ["new".to_owned(), "u".to_owned()];
        assert!(continues(&restored, &before.backups[0]) && !continues(&restored, &before.backups[1]));
        let error = newest(&before, &["new", "u"]).unwrap_err().to_string();
        assert!(error.contains("restored from other data"), "{error}");

        all.push(blank(3, "u"));
        for line in [&["new", "u"][..], &["new"]] {
            assert_eq!(newest(&catalog(&all, Vec::new()), line).unwrap(), "3");
        }
    }

    #[test]
    fn backup_of_an_older_release_from_the_future_is_not_taken_for_the_newest() {
        let all = [1, 1 << 36].map(|second| snapshot(second, 1, ""));
        let error = newest(&catalog(&all, Vec::new()), &[]).unwrap_err();
        assert!(error.to_string().contains("future"), "{error}");
        newest(&catalog(&all[1..], Vec::new()), &[]).expect("only this machine's clock is behind");
    }

    proptest::proptest! {
        #[test]
        fn last_backup_is_the_newest_whatever_the_clock_does(
            first in 0..1_i64 << 36,
            later in proptest::collection::vec(0..1_i64 << 36, 1..8),
        ) {
            let mut all = vec![snapshot(first, 1, "")];
            for (index, second) in later.into_iter().enumerate() {
                let version = catalog(&all, Vec::new()).next_version(&source().claim, second as u64 * 1_000);
                let id = format!("later-{index}");
                all.push(Snapshot { id: id.clone(), ..snapshot(second, 1, &format!("version={version}")) });
                assert_eq!(newest(&catalog(&all, Vec::new()), &["u"]).unwrap(), id);
            }
        }
    }
}

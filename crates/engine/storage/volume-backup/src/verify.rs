//! The check of a repository, and the rehearsal of a restore. Neither needs a cluster. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
pub use engenho_restic::ReadData;
use engenho_restic::{CheckOptions, CheckReport, Error, RepairReport, Repository};
use foundation::human::{bytes, rfc3339};
use foundation::ordered::Order;
use serde::{Deserialize, Serialize};

use crate::catalog::Backup;
use crate::lineage::Catalog;
use crate::protocol::{self, Request};
use crate::{ClaimName, RepositoryConfig, now_ms, transfer};

/// Limit of each list in the message to the member.
const FINDINGS_MAX: usize = 1024;
/// A part of the data is chosen by one byte.
const PARTS_MAX: u32 = 256;

/// The error of [`parse_subset`].
#[derive(Debug, thiserror::Error)]
#[error("expected N/M with M up to 256, such as 1/7, or a percentage such as 10%")]
pub struct InvalidSubset;

/// Parses `N/M` for the Nth of M parts of the data, or `P%` for a random part of at least that size.
pub fn parse_subset(text: &str) -> Result<ReadData, InvalidSubset> {
    let parsed = match (text.split_once('/'), text.strip_suffix('%')) {
        (Some((number, of)), _) => number.parse().ok().zip(of.parse().ok()),
        (None, Some(percent)) => {
            let percent = percent
                .parse::<u32>()
                .ok()
                .filter(|percent| (1..=100).contains(percent));
            percent.map(|percent| (fastrand::u32(1..=100 / percent), 100 / percent))
        }
        (None, None) => None,
    };
    match parsed {
        Some((1, 1)) => Ok(ReadData::All),
        Some((number @ 1.., of @ ..=PARTS_MAX)) if number <= of => Ok(ReadData::Part { number, of }),
        _ => Err(InvalidSubset),
    }
}

/// The result of [`check`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Checked {
    /// The repository's ID.
    pub repository: String,
    /// True if no damage was found, or is left after the repair.
    pub intact: bool,
    /// The scope and the findings; after a repair, those of the second check.
    #[serde(flatten)]
    pub report: CheckReport,
    /// The backups among the damaged snapshots.
    pub damaged_backups: Vec<Backup>,
    /// The changes of the repair.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairReport>,
    /// IDs of the backups whose snapshot file the repair has written again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub repaired_snapshots: Vec<String>,
    /// True if a running member has recorded the result.
    pub recorded: bool,
}

impl Checked {
    /// Returns the result as lines of text.
    pub fn lines(&self) -> Vec<String> {
        let report = &self.report;
        let repaired = self.repaired_snapshots.iter();
        let mut lines = Vec::from_iter(repaired.map(|id| format!("repaired the snapshot file of backup {id:.8}")));
        if let Some(repair) = &self.repair {
            lines.push(format!(
                "repaired the index: added {} packs, dropped {}, salvaged {} blobs and lost {}",
                repair.added_packs,
                repair.missing_packs.len() + repair.damaged_packs.len(),
                repair.salvaged_blobs,
                repair.lost_blobs
            ));
        }
        lines.push(format!(
            "checked the structure of {} backups and {} packs, and read {} of {}",
            report.snapshots,
            report.packs,
            bytes(report.read_bytes),
            bytes(report.pack_bytes)
        ));
        for (label, names) in [
            ("missing", &report.missing_packs),
            ("damaged", &report.damaged_packs),
            ("unreadable", &report.unreadable_packs),
            ("damaged", &report.damaged_files),
        ] {
            lines.extend(names.iter().map(|name| format!("{label}: {name}")));
        }
        for id in &report.damaged_snapshots {
            let backup = self.damaged_backups.iter().find(|backup| backup.id == *id);
            let origin = backup.map(|backup| format!(" of {}, {}", backup.source.claim, rfc3339(backup.time_ms)));
            lines.push(format!("not restorable: backup {id:.8}{}", origin.unwrap_or_default()));
        }
        if self.intact && report.read_packs < report.packs {
            lines.push("no damage found; --read-data also verifies the data that was not read".to_owned());
        } else if self.intact {
            lines.push("no damage found".to_owned());
        }
        lines
    }
}

/// Checks a repository, and with `may_repair` repairs its index and snapshot files. A member in `data_dir` records the
/// result.
pub fn check(data_dir: &Path, config: &RepositoryConfig, read_data: ReadData, may_repair: bool) -> Result<Checked> {
    let repository = config.open()?;
    let mut repaired_snapshots = Vec::new();
    if may_repair {
        transfer::require_holder(data_dir, &repository)?;
        for id in Catalog::read(&repository)?.damaged() {
            if repository.repair_snapshot(&id)? {
                repaired_snapshots.push(id);
            }
        }
    }
    let options = CheckOptions::new(read_data);
    // A backup that arrives during the check may not be covered by it.
    let catalog = Catalog::read(&repository)?;
    let backups = &catalog.backups;
    let mut report = repository.check(&options)?;
    let mut repair = None;
    if may_repair {
        repair = Some(repository.repair_index()?).filter(|repair| !repair.is_empty());
    }
    if repair.is_some() {
        report = repository.check(&options)?;
    }
    let missing = backups
        .iter()
        .filter(|backup| backup.is_damaged)
        .map(|backup| backup.id.clone());
    let missing = Vec::from_iter(missing.filter(|id| !report.damaged_snapshots.contains(id)));
    report.damaged_snapshots.extend(missing);
    let is_damaged = |backup: &&Backup| report.damaged_snapshots.contains(&backup.id);
    let mut newest = BTreeMap::new();
    if read_data == ReadData::All {
        for backup in backups {
            newest.insert((&backup.source.cluster, &backup.source.claim), backup);
        }
    }
    let verified = newest
        .into_values()
        .filter(|backup| !is_damaged(backup) && !backup.may_be_torn);
    let findings = protocol::Findings {
        location: config.address(),
        // Data that was not read may have the damage that an earlier check found.
        is_intact: Some(report.is_intact()).filter(|is_intact| !is_intact || read_data == ReadData::All),
        verified: verified.take(FINDINGS_MAX).map(proof).collect(),
        damaged: report.damaged_snapshots.iter().take(FINDINGS_MAX).cloned().collect(),
        remaining: transfer::remaining(&catalog, &report.damaged_snapshots, &transfer::known_damage(data_dir)),
    };
    Ok(Checked {
        repository: repository.id().to_owned(),
        intact: report.is_intact(),
        damaged_backups: backups.iter().filter(is_damaged).cloned().collect(),
        recorded: record(data_dir, findings),
        report,
        repair,
        repaired_snapshots,
    })
}

/// The scope of a scheduled check.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReadBack {
    /// The part of the data to read, from 1 to `parts`.
    pub part: u32,
    pub parts: u32,
    /// IDs of the backups to read whole, the most urgent first. Some may be in another repository.
    pub rehearse: Vec<String>,
    /// The number of them to read.
    pub rehearsals: usize,
    /// IDs of the backups that should be there.
    pub known: Vec<String>,
}

impl ReadBack {
    /// Returns the check that follows the one of part `done`. `newest` has each claim's time of verification and newest
    /// backup, of which as large a share is rehearsed, the longest unverified first.
    pub(crate) fn after(done: u32, parts: u32, mut newest: Vec<(u64, String)>) -> Self {
        let parts = parts.clamp(1, PARTS_MAX);
        newest.order();
        let rehearsals = newest.len().div_ceil(parts as usize);
        newest.truncate(FINDINGS_MAX);
        Self {
            part: done % parts + 1,
            parts,
            rehearse: newest.into_iter().map(|(_, id)| id).collect(),
            rehearsals,
            known: Vec::new(),
        }
    }
}

/// The result of a scheduled check. Each list has IDs of backups.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Findings {
    /// The last part that is done with. One whose repair failed is read again.
    pub part: u32,
    pub verified: Vec<String>,
    pub damaged: Vec<String>,
    pub missing: Vec<String>,
    /// The damage that is left after the repair.
    pub damage: Option<String>,
    /// A remark on a repository without damage.
    pub note: Option<String>,
}

impl Findings {
    pub(crate) fn lists_all_damage(&self) -> bool {
        self.damaged.len() < FINDINGS_MAX
    }
}

/// Checks a part of a repository, rehearses some backups, and repairs the index if it finds damage.
pub(crate) fn read_back(repository: &Repository, scope: &ReadBack) -> Result<Findings> {
    let number = scope.part;
    let of = scope.parts;
    let snapshots = repository.list_reporting(drop)?;
    let torn = snapshots
        .iter()
        .filter_map(Backup::of)
        .filter(|backup| backup.may_be_torn);
    let torn = BTreeSet::from_iter(torn.map(|backup| backup.id));
    let listed = BTreeSet::from_iter(snapshots.into_iter().map(|snapshot| snapshot.id));
    let mut report = repository.check(&CheckOptions::new(ReadData::Part { number, of }))?;
    let mut findings = Findings::default();
    let mut damaged = BTreeSet::new();
    for id in scope
        .rehearse
        .iter()
        .filter(|id| listed.contains(*id))
        .take(scope.rehearsals)
    {
        match repository.verify(id) {
            Ok(_) => findings.verified.push(id.clone()),
            Err(error) if error.is_damage() => drop(damaged.insert(id.clone())),
            // A retention has deleted it meanwhile.
            Err(Error::NoSnapshot { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    findings.part = number;
    if !report.is_intact() || !damaged.is_empty() {
        match repository.repair_index() {
            Ok(_) => {
                let unreadable = std::mem::take(&mut report.unreadable_packs);
                report = repository.check(&CheckOptions::new(ReadData::None))?;
                // A repair leaves such packs alone, and this check has not read them.
                findings.part -= u32::from(!unreadable.is_empty());
                report.unreadable_packs.extend(unreadable);
                findings.note = Some("the latest check found damage and repaired it; no backup was lost".to_owned());
            }
            Err(error) => {
                findings.part -= 1;
                findings.damage = Some(format!("the repository is damaged, and its repair failed ({error})"));
            }
        }
    }
    damaged.extend(report.damaged_snapshots.iter().cloned());
    if findings.damage.is_none() && !(report.is_intact() && damaged.is_empty()) {
        findings.damage = Some(match damaged.len() {
            0 => "the repository has damaged files, although no backup has lost data".to_owned(),
            count => format!(
                "the repository has lost data, so {count} of its backups cannot be restored, and no space is freed \
                 until they are forgotten"
            ),
        });
    }
    let missing = scope
        .known
        .iter()
        .filter(|id| !listed.contains(*id) && !damaged.contains(*id));
    findings.missing = missing.take(FINDINGS_MAX).cloned().collect();
    findings
        .verified
        .retain(|id| !damaged.contains(id) && !torn.contains(id));
    findings.damaged = damaged.into_iter().take(FINDINGS_MAX).collect();
    Ok(findings)
}

/// The result of [`rehearse`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Rehearsed {
    /// The backup.
    pub backup: Backup,
    /// Number of entries other than directories.
    pub files: u64,
    /// Sum of the files' lengths.
    pub bytes: u64,
    /// The disk space that a restore needs for the data.
    pub needed_bytes: u64,
    /// Time that it took to read the backup.
    pub duration_ms: u64,
    /// True if a running member has recorded the result.
    pub recorded: bool,
}

/// Reads, decrypts and verifies everything that a restore of `claim` would, and writes nothing. The backup is chosen as
/// by [`Catalog::choose`].
pub fn rehearse(
    data_dir: &Path,
    config: &RepositoryConfig,
    cluster: &str,
    claim: &ClaimName,
    id: Option<&str>,
) -> Result<Rehearsed> {
    let repository = config.open()?;
    let catalog = Catalog::read(&repository)?;
    report_damage(data_dir, config, &catalog, catalog.damaged());
    let backup = catalog.choose(cluster, claim, &[], id)?;
    let started = Instant::now();
    let totals = match repository.verify(&backup.id) {
        Err(error) if error.is_damage() => return Err(damage_of(data_dir, config, &catalog, backup, &error)),
        totals => totals?,
    };
    anyhow::ensure!(
        !backup.may_be_torn,
        "backup {:.8} of {claim} can be read, but an earlier release made it while a pod could write to the volume, so \
         a database in it may be unusable: make a new backup",
        backup.id
    );
    let duration_ms = started.elapsed().as_millis() as u64;
    let findings = protocol::Findings {
        location: config.address(),
        verified: vec![proof(backup)],
        ..protocol::Findings::default()
    };
    Ok(Rehearsed {
        backup: backup.clone(),
        files: totals.files,
        bytes: totals.size_bytes,
        needed_bytes: repository.size(&backup.id)?.allocated_bytes,
        duration_ms,
        recorded: record(data_dir, findings),
    })
}

/// Tells the member in `data_dir` that these backups do not restore, so that its status stops counting them.
pub fn report_damage(data_dir: &Path, config: &RepositoryConfig, catalog: &Catalog, mut damaged: Vec<String>) {
    if damaged.is_empty() {
        return;
    }
    damaged.truncate(FINDINGS_MAX);
    let findings = protocol::Findings {
        location: config.address(),
        is_intact: Some(false),
        remaining: transfer::remaining(catalog, &damaged, &transfer::known_damage(data_dir)),
        damaged,
        ..protocol::Findings::default()
    };
    record(data_dir, findings);
}

/// Reports a backup whose data could not be read, and returns the error that names the other choices.
pub fn damage_of(
    data_dir: &Path,
    config: &RepositoryConfig,
    catalog: &Catalog,
    backup: &Backup,
    cause: &dyn std::fmt::Display,
) -> anyhow::Error {
    report_damage(data_dir, config, catalog, vec![backup.id.clone()]);
    let claim = &backup.source.claim;
    let choices = catalog.choices(claim, &backup.id);
    anyhow::anyhow!(
        "backup {:.8} of {claim} is damaged, and does not restore: {choices} ({cause})",
        backup.id
    )
}

fn proof(backup: &Backup) -> (String, crate::Verification) {
    let verification = crate::Verification {
        claim: backup.source.claim.to_string(),
        backup: backup.id.clone(),
        time_ms: now_ms(),
    };
    (backup.source.cluster.clone(), verification)
}

fn record(data_dir: &Path, findings: protocol::Findings) -> bool {
    transfer::ask::<()>(data_dir, &Request::Checked(findings)).is_ok()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt, PermissionsExt};

    use engenho_restic::BackupRequest;

    use super::*;

    #[test]
    fn older_backup_with_a_writer_is_neither_intact_nor_verified() {
        let home = tempfile::tempdir().unwrap();
        let config = crate::config::tests::config_in(&home, "secret");
        let source = crate::catalog::tests::source();
        let request = BackupRequest {
            path: "/shop/data".into(),
            tags: [source.tags(false), vec!["writer=running".to_owned()]].concat(),
            ..BackupRequest::default()
        };
        let repository = config.open_for_backups(&Default::default(), true).unwrap();
        let saved = repository
            .backup_file(&config.passphrase_file, "file", &request)
            .unwrap();
        let error = rehearse(home.path(), &config, "c", &source.claim, None).unwrap_err();
        assert!(error.to_string().contains("could write"), "{error}");
        let found = read_back(&repository, &ReadBack::after(0, 1, vec![(0, saved.snapshot.id)])).unwrap();
        assert!(found.verified.is_empty() && found.damage.is_none());
    }

    #[test]
    fn backup_with_a_missing_or_damaged_snapshot_file_outlives_a_prune_and_is_repaired() {
        let home = tempfile::tempdir().unwrap();
        let config = crate::config::tests::config_in(&home, "secret");
        let request = BackupRequest {
            path: "/shop/data".into(),
            tags: crate::catalog::tests::source().tags(false),
            ..BackupRequest::default()
        };
        let repository = config.open_for_backups(&Default::default(), true).unwrap();
        let saved = repository.backup_file(&config.passphrase_file, "file", &request);
        let id = saved.unwrap().snapshot.id;
        repository.label(&id).unwrap();
        let file = Path::new(&config.location).join("snapshots").join(&id);
        for is_missing in [true, false] {
            fs::remove_file(&file).unwrap();
            if !is_missing {
                fs::write(&file, "damage").unwrap();
            }
            let error = transfer::prune(&repository).unwrap_err().to_string();
            assert!(error.contains(&id[..8]), "{error}");
            let checked = check(home.path(), &config, ReadData::All, true).unwrap();
            assert!(
                checked.intact && checked.repaired_snapshots == [id.as_str()],
                "{checked:?}"
            );
        }
        assert!(transfer::prune(&repository).unwrap());
    }

    #[test]
    fn damaged_data_fails_the_rehearsal_and_is_named_by_the_check() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let config = crate::config::tests::config_in(&home, "secret");
        let source = crate::catalog::tests::source();
        fs::create_dir(at("in")).unwrap();
        fs::write(at("in/file"), Vec::from_iter((0..1 << 16).map(|_| fastrand::u8(..)))).unwrap();
        let request = BackupRequest {
            path: "/shop/data".into(),
            tags: source.tags(false),
            ..BackupRequest::default()
        };
        config
            .open_for_backups(&Default::default(), true)
            .unwrap()
            .backup(&at("in"), &request)
            .unwrap();
        let rehearsal = || rehearse(home.path(), &config, "c", &source.claim, None);
        let done = rehearsal().unwrap();
        assert_eq!((done.files, done.bytes, done.recorded), (1, 1 << 16, false));

        let damage = &mut |relative: &Path, metadata: &fs::Metadata| {
            if metadata.len() > 1 << 16 {
                let pack = at("repository/data").join(relative);
                fs::set_permissions(&pack, fs::Permissions::from_mode(0o600))?;
                fs::File::options()
                    .write(true)
                    .open(pack)?
                    .write_all_at(b"damage", 100)?;
            }
            Ok(())
        };
        crate::tree::walk(&at("repository/data"), damage).unwrap();
        let copy = RepositoryConfig {
            location: at("copy").display().to_string(),
            ..config.clone()
        };
        let mut cp = std::process::Command::new("cp");
        assert!(
            cp.args(["-a", &config.location, &copy.location])
                .status()
                .unwrap()
                .success()
        );
        let mut scope = ReadBack::after(256, 256, vec![(1, "elsewhere".into()), (2, done.backup.id.clone())]);
        scope.known = vec![done.backup.id.clone(), "gone".into()];
        let found = read_back(&copy.open().unwrap(), &scope).unwrap();
        assert_eq!((found.part, found.verified.len()), (1, 0));
        assert_eq!(
            (found.damaged, found.missing),
            (vec![done.backup.id], vec!["gone".to_owned()])
        );
        assert!(found.damage.unwrap().contains("1 of its backups"));

        assert!(rehearsal().unwrap_err().to_string().contains("does not restore"));
        let checked = check(home.path(), &config, ReadData::All, true).unwrap();
        assert!(!checked.intact && checked.repair.is_some());
        assert!(checked.lines().concat().contains("of shop/data"), "{checked:?}");
        let repository = config.open().unwrap();
        let error = transfer::prune(&repository).unwrap_err().to_string();
        assert!(error.contains("engenho volume forget"), "{error}");
        repository.forget(&checked.report.damaged_snapshots).unwrap();
        assert!(transfer::prune(&repository).unwrap());
    }

    proptest::proptest! {
        #[test]
        fn subset_is_a_valid_part_that_is_no_smaller_than_asked(number in 0..300u32, of in 0..300u32) {
            let is_valid = 1 <= number && number <= of && of <= 256;
            assert_eq!(parse_subset(&format!("{number}/{of}")).is_ok(), is_valid);
            match parse_subset(&format!("{of}%")) {
                Ok(ReadData::Part { number, of: parts }) => assert!(number <= parts && parts * of <= 100),
                Ok(all) => assert!(all == ReadData::All && of > 50),
                Err(_) => assert!(of == 0 || of > 100),
            }
        }
    }
}

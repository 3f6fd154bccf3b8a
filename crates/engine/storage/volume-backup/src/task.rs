//! The work that the leader gives a node for an object of `backup.engenho.io`, and its steps in the child process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{Error, Location, Repository};
use foundation::disposal::Consent;
use serde::{Deserialize, Serialize};

use crate::catalog::{self, Backup};
use crate::config::{LOCK_WAIT, require_mounted};
use crate::holder::Writer;
use crate::lineage::Catalog;
use crate::relay::{self, Purpose};
use crate::restore::populate::{self, Target};
use crate::share::Room;
use crate::transfer::{self, Transfer};
use crate::verify::{self, Findings, ReadBack};
use crate::{ClaimName, Keep, RepositoryConfig, retention};

/// The keys of a Secret that become the child's environment: the access key, its secret, and an optional token.
pub(crate) const S3_KEYS: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// Number of backups that one retention deletes, which bounds its outcome.
const EXPIRED_MAX: usize = 1024;

/// A task. It is stored in its object's status.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Work {
    Backup {
        claim: ClaimName,
        /// The BackupSchedule whose earlier backups `keep` applies to.
        schedule: Option<String>,
        keep: Keep,
        #[serde(rename = "namespaceUid")]
        namespace_uid: String,
    },
    Forget {
        claim: ClaimName,
        snapshot: String,
        /// True if it may be the claim's last backup that restores.
        #[serde(default, rename = "allowsLast", skip_serializing_if = "std::ops::Not::not")]
        allows_last: bool,
    },
    /// Also creates the repository if it has no ID yet, and prunes it.
    Check {
        scope: ReadBack,
        /// The versions of the BackupRepository and its Secret.
        version: String,
    },
    /// Repeats a prune that failed, or found the repository in use.
    Prune,
    /// Finds out whether the node can write to the repository again.
    Probe,
    Restore {
        claim: ClaimName,
        choice: Choice,
        target: Target,
    },
}

/// The backup to restore.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Choice {
    /// The claim that it was made of.
    pub source: ClaimName,
    /// The line of the claim that has that name now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub line: Vec<String>,
    /// The start of its ID; `None` for the newest.
    pub snapshot: Option<String>,
    pub allows_other_clusters: bool,
    /// The namespace that asks; `None` if it may have the backups of its earlier namesakes.
    pub namespace: Option<Incarnation>,
}

impl Choice {
    /// Returns whether [`choose`] could return a backup of the source claim.
    pub(crate) fn permits(&self, cluster: &str, backup: &Backup, recorded_uid: Option<&str>) -> bool {
        let is_allowed = if backup.source.cluster == cluster {
            let namespace = self.namespace.as_ref();
            namespace.is_none_or(|namespace| namespace.owns(backup, recorded_uid))
        } else {
            self.allows_other_clusters
        };
        is_allowed && backup.id.starts_with(self.snapshot.as_deref().unwrap_or_default())
    }
}

/// The identity of a namespace, which differs from that of earlier ones with its name.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Incarnation {
    pub uid: String,
    pub created_ms: u64,
}

impl Incarnation {
    /// Returns whether a backup of this cluster is of this namespace. One that has recorded no UID goes by its time.
    pub(crate) fn owns(&self, backup: &Backup, recorded_uid: Option<&str>) -> bool {
        recorded_uid.map_or(backup.time_ms >= self.created_ms, |uid| uid == self.uid)
    }
}

/// A repository with its credentials. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Access {
    pub location: String,
    /// The repository's ID; empty until it has been opened once.
    pub id: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub ca_bundle: Option<String>,
    pub passphrase: String,
    /// The values of [`S3_KEYS`].
    pub environment: BTreeMap<String, String>,
}

impl Access {
    /// Returns whether it stands for the cluster's destination, which each control member has in its settings.
    pub(crate) fn is_destination(&self) -> bool {
        self.location.is_empty()
    }

    fn config(&self) -> RepositoryConfig {
        RepositoryConfig {
            location: self.location.clone(),
            // It is never read: the passphrase reaches no disk.
            passphrase_file: PathBuf::new(),
            s3_endpoint: self.endpoint.clone(),
            s3_region: self.region.clone(),
        }
    }

    /// Opens the repository for a job. Blocks.
    pub(crate) fn open(&self, may_create: bool) -> Result<Repository> {
        let access = self.clone();
        self.config()
            .open_with_deadlines(move |config| open(config, &access, may_create))
    }
}

/// Returns the tags of a Backup object's backup.
pub(crate) fn object_tags(namespace_uid: &str, schedule: Option<&str>) -> Vec<String> {
    let mut tags = vec![format!("{}{namespace_uid}", catalog::NAMESPACE_UID)];
    tags.extend(schedule.map(|name| format!("{}{name}", catalog::SCHEDULE)));
    tags
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Assignment {
    /// The node that has the task.
    #[serde(default)]
    pub node: String,
    pub access: Access,
    pub work: Work,
}

/// The API's reply to a node that asks for its task.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reply {
    Assigned(Box<Assignment>),
    /// For a member of the class node, which gets no credentials.
    Relayed(Box<Work>),
    /// With the reason.
    Impossible(String),
}

/// The result of a task.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Outcome {
    pub error: Option<String>,
    /// True if the error is that of the repository, whatever the task.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unavailable: bool,
    /// True if a prune did not happen, and another attempt may succeed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_prune: bool,
    /// A fault that did not prevent the result, such as the failure of a prune.
    pub warning: Option<String>,
    pub repository_id: String,
    /// The backup that was made, chosen or restored.
    pub backup: Option<Backup>,
    /// IDs of the backups that the retention deleted.
    pub forgotten: Vec<String>,
    pub findings: Option<Findings>,
    /// Size of the restored image.
    pub image_bytes: Option<u64>,
}

impl Outcome {
    pub(crate) fn failed(error: String) -> Self {
        Self {
            error: Some(error),
            ..Self::default()
        }
    }

    pub(crate) fn unavailable(error: String) -> Self {
        Self {
            is_unavailable: true,
            ..Self::failed(error)
        }
    }
}

/// The input of the child process.
#[derive(Serialize, Deserialize)]
pub(crate) struct Step {
    pub access: Access,
    /// The name of the task, if a relay opens the repository in place of `access`.
    pub relayed: Option<String>,
    /// The cluster's destination, in place of `access`.
    #[serde(default)]
    pub destination: Option<RepositoryConfig>,
    pub work: Work,
    pub writer: Writer,
    pub data_dir: PathBuf,
    /// A restore first only chooses its backup, so that the member can look for newer data. It then gets that backup.
    pub chosen: Option<Backup>,
}

impl Step {
    /// Blocks.
    pub(crate) fn run(&self) -> Outcome {
        let may_create = self.access.id.is_empty() && matches!(self.work, Work::Check { .. });
        let opened = match (&self.relayed, &self.destination) {
            (Some(name), _) => relay::client::open(&self.data_dir, Purpose::Task(name.clone()))
                .map(|(repository, room)| (repository, Some(room))),
            (None, Some(config)) => config
                .open_with_deadlines(RepositoryConfig::open)
                .map(|repository| (repository, None)),
            (None, None) => self.access.open(may_create).map(|repository| (repository, None)),
        };
        let (repository, room) = match opened {
            Ok(opened) => opened,
            Err(error) => return Outcome::unavailable(format!("{error:#}")),
        };
        self.run_on(&self.access.config(), repository, room)
            .unwrap_or_else(|error| Outcome {
                is_unavailable: matches!(
                    error.downcast_ref(),
                    Some(Error::Storage(_) | Error::NoRepository { .. })
                ),
                ..Outcome::failed(format!("{error:#}"))
            })
    }

    fn run_on(&self, config: &RepositoryConfig, repository: Repository, room: Option<Room>) -> Result<Outcome> {
        let mut outcome = Outcome {
            repository_id: repository.id().to_owned(),
            ..Outcome::default()
        };
        if self.relayed.is_none()
            && !matches!(self.work, Work::Restore { .. } | Work::Probe)
            && let Err(error) = self.writer.hold(&repository)
        {
            if error.is::<Error>() {
                return Err(error);
            }
            // The repository's ID still lets Restores read it.
            outcome.error = Some(error.to_string());
            return Ok(outcome);
        }
        match (&self.work, &self.chosen) {
            (
                Work::Backup {
                    claim,
                    schedule,
                    keep,
                    namespace_uid,
                },
                _,
            ) => {
                let tags = object_tags(namespace_uid, schedule.as_deref());
                let mut transfer = Transfer::for_object(&self.data_dir, config, repository, self.writer.clone(), tags);
                transfer.relayed_room = room;
                back_up(
                    &transfer,
                    claim,
                    schedule.as_deref().map(|name| (name, *keep)),
                    &mut outcome,
                )?;
            }
            (
                Work::Forget {
                    claim,
                    snapshot,
                    allows_last,
                },
                _,
            ) => {
                let catalog = Catalog::read(&repository)?;
                let found = catalog.backups.iter().find(|backup| backup.id == *snapshot);
                ensure!(
                    found.is_none_or(|backup| backup.source.claim == *claim),
                    "backup {snapshot:.8} is not of the claim {claim}"
                );
                let ids = std::slice::from_ref(snapshot);
                let consent = if *allows_last { Consent::Named } else { Consent::Implied };
                retention::check_forget(&repository, &catalog, ids, consent, "set spec.allowLast")?;
                repository.forget(ids)?;
            }
            (Work::Check { scope, .. }, _) => {
                let findings = verify::read_back(&repository, scope)?;
                if findings.damage.is_none() && !self.access.id.is_empty() {
                    prune(&repository, &mut outcome);
                }
                outcome.findings = Some(findings);
            }
            (Work::Prune, _) => prune(&repository, &mut outcome),
            (Work::Probe, _) => repository.probe()?,
            (Work::Restore { choice, .. }, None) => {
                let backups = Catalog::read(&repository)?;
                let backup = choose(
                    backups,
                    &catalog::namespace_uids(&repository)?,
                    &self.writer.cluster,
                    choice,
                )?;
                let caveat = catalog::caveats(&repository)?.remove(&backup.id);
                outcome.warning = caveat.map(|caveat| format!("the backup {caveat}"));
                outcome.backup = Some(backup);
            }
            (Work::Restore { target, .. }, Some(backup)) => {
                outcome.image_bytes = match populate::write(&repository, backup, target, &self.data_dir) {
                    Err(error) if crate::restore::is_damage(&error) => bail!(
                        "backup {:.8} is damaged, so nothing is restored: create the Restore again with the \
                         snapshotId of another backup; {error:#}",
                        backup.id
                    ),
                    written => written?,
                };
                outcome.backup = Some(backup.clone());
            }
        }
        Ok(outcome)
    }
}

/// Opens the repository that the cluster expects.
fn open(config: &RepositoryConfig, access: &Access, may_create: bool) -> Result<Repository> {
    let Access { location, id, .. } = access;
    if let Location::Directory(path) = config.parse_location()? {
        require_mounted(&path)?;
        // A share that is not mounted lacks the folder.
        ensure!(
            Path::is_dir(&path),
            "the directory {location} does not exist on this node: create it, or mount its share"
        );
    }
    let repository = match Repository::open(config.parse_location()?, &access.passphrase) {
        Err(Error::NoRepository { .. }) if may_create => {
            Repository::open_or_create(config.parse_location()?, &access.passphrase)?
        }
        Err(Error::NoRepository { .. }) => bail!(
            "this node finds no repository at {location}: mount its disk, or create the BackupRepository again if it is lost"
        ),
        opened => opened?,
    };
    ensure!(
        id.is_empty() || repository.id() == id,
        "this node finds the repository {:.8} at {location}, and not {id:.8}: mount the right disk",
        repository.id()
    );
    Ok(repository.with_lock_wait(LOCK_WAIT))
}

fn prune(repository: &Repository, outcome: &mut Outcome) {
    match transfer::prune(repository) {
        Ok(is_pruned) => outcome.needs_prune = !is_pruned,
        Err(error) => {
            outcome.needs_prune = !matches!(error.downcast_ref(), Some(Error::DeletionRefused(_)));
            outcome.warning = Some(crate::api::shorten(&format!("{error:#}")));
        }
    }
}

fn back_up(
    transfer: &Transfer<'_>,
    claim: &ClaimName,
    schedule: Option<(&str, Keep)>,
    outcome: &mut Outcome,
) -> Result<()> {
    let done = transfer.back_up(claim, true)?;
    let repository = &transfer.repository;
    // This reads every directory of the backup, and finds each file's data in the index.
    repository
        .size(&done.backup.id)
        .context("the new backup cannot be read back")?;
    let mut warnings = Vec::from_iter(done.error.into_iter().chain(done.warnings));
    if let Some((name, keep)) = schedule {
        let expire = || {
            let mut expired = retention::expired(transfer, &done.backup, keep, Some(name))?;
            expired.truncate(EXPIRED_MAX);
            repository.forget(&expired)?;
            anyhow::Ok(expired)
        };
        match expire() {
            Ok(expired) => outcome.forgotten = expired,
            Err(error) => warnings.push(format!("expired backups are kept: {error}")),
        }
    }
    outcome.warning = (!warnings.is_empty()).then(|| crate::api::shorten(&warnings.join("; ")));
    outcome.backup = Some(done.backup);
    Ok(())
}

/// Returns the backup to restore. Those of other claims are not even named in an error.
fn choose(
    mut catalog: Catalog,
    namespace_uids: &BTreeMap<String, String>,
    cluster: &str,
    choice: &Choice,
) -> Result<Backup> {
    let claim = &choice.source;
    let id = choice.snapshot.as_deref();
    let backups = &mut catalog.backups;
    backups.retain(|backup| backup.source.claim == *claim);
    let of_all_clusters = backups.len();
    backups.retain(|backup| choice.allows_other_clusters || backup.source.cluster == cluster);
    if backups.is_empty() && catalog.unlabelled.is_empty() {
        ensure!(
            of_all_clusters == 0,
            "only other clusters have backups of {claim}: set allowOtherClusters in the BackupRepository"
        );
        bail!("the repository has no backup of {claim}");
    }
    if let Some(namespace) = &choice.namespace {
        let is_wanted = |backup: &Backup| backup.id.starts_with(id.unwrap_or_default());
        let had_any = backups
            .iter()
            .any(|backup| is_wanted(backup) && backup.source.cluster == cluster);
        backups.retain(|backup| {
            // A damaged backup has no readable UID, and must still keep an older one from passing for the newest.
            backup.source.cluster != cluster
                || backup.is_damaged
                || namespace.owns(backup, namespace_uids.get(&backup.id).map(String::as_str))
        });
        // An older backup of another cluster must not take the place of those that are withheld.
        ensure!(
            !had_any
                || backups
                    .iter()
                    .any(|backup| is_wanted(backup) && backup.source.cluster == cluster),
            "the backup of {claim} is of an earlier namespace of that name: have an administrator add {} to \
             spec.allowRecreatedNamespaces of the BackupRepository",
            claim.namespace
        );
    }
    let chosen = catalog.choose(cluster, claim, &choice.line, id);
    let chosen = chosen.map_err(|error| anyhow::Error::msg(error.to_string().replace("--backup", "spec.snapshotId")));
    chosen.cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog_of(backups: &[Backup]) -> Catalog {
        Catalog {
            backups: backups.to_vec(),
            ..Catalog::default()
        }
    }

    #[test]
    fn restore_sees_only_the_backups_of_its_claim_and_cluster() {
        let backup = |id: &str, claim: &str, cluster: &str| Backup {
            id: id.to_owned(),
            time_ms: 0,
            source: catalog::Source {
                claim: claim.parse().unwrap(),
                cluster: cluster.to_owned(),
                ..catalog::tests::source()
            },
            ..crate::catalog::tests::backup()
        };
        let all = [
            backup("1", "shop/data", "c"),
            backup("2", "bank/data", "c"),
            backup("3", "shop/data", "d"),
        ];
        for (cluster, snapshot, allows_other_clusters, expected) in [
            ("c", None, true, Some("1")),
            ("c", Some("2"), true, None),
            ("c", Some("3"), false, None),
            ("c", Some("3"), true, Some("3")),
            ("new", None, false, None),
        ] {
            let choice = Choice {
                source: "shop/data".parse().unwrap(),
                snapshot: snapshot.map(str::to_owned),
                allows_other_clusters,
                line: Vec::new(),
                namespace: None,
            };
            match choose(catalog_of(&all), &BTreeMap::new(), cluster, &choice) {
                Ok(chosen) => assert_eq!(Some(chosen.id.as_str()), expected),
                Err(error) => assert!(expected.is_none() && !error.to_string().contains("bank"), "{error}"),
            }
        }
    }

    #[test]
    fn restore_does_not_take_the_backup_of_a_namesake_for_the_newest() {
        let backup = |id: &str, uid: &str| Backup {
            id: id.to_owned(),
            source: catalog::Source {
                claim_uid: uid.to_owned(),
                line: uid.to_owned(),
                ..catalog::tests::source()
            },
            ..catalog::tests::backup()
        };
        let all = [backup("1", "present"), backup("2", "namesake")];
        let choice = Choice {
            source: all[0].source.claim.clone(),
            line: vec!["present".to_owned()],
            snapshot: None,
            allows_other_clusters: true,
            namespace: None,
        };
        let error = choose(catalog_of(&all), &BTreeMap::new(), "c", &choice).unwrap_err();
        assert!(error.to_string().contains("another claim of that name"), "{error}");
    }

    #[test]
    fn recreated_namespace_gets_earlier_backups_only_if_that_is_allowed() {
        let backup = |id: &str, time_ms: u64| Backup {
            id: id.to_owned(),
            time_ms,
            source: catalog::tests::source(),
            ..crate::catalog::tests::backup()
        };
        // The clock of the node that made the third was ahead.
        let all = [backup("1", 5), backup("2", 15), backup("3", 25)];
        let uids = BTreeMap::from([("3".to_owned(), "former".to_owned())]);
        for (namespace, snapshot, expected) in [
            (Some(("new", 10)), None, Some("2")),
            (Some(("new", 10)), Some("1"), None),
            (Some(("new", 10)), Some("3"), None),
            (Some(("new", 20)), None, None),
            (Some(("former", 30)), None, Some("3")),
            (None, Some("1"), Some("1")),
        ] {
            let choice = Choice {
                source: "shop/data".parse().unwrap(),
                snapshot: snapshot.map(str::to_owned),
                allows_other_clusters: true,
                line: Vec::new(),
                namespace: namespace.map(|(uid, created_ms)| Incarnation {
                    uid: uid.to_owned(),
                    created_ms,
                }),
            };
            match choose(catalog_of(&all), &uids, "c", &choice) {
                Ok(chosen) => assert_eq!(Some(chosen.id.as_str()), expected),
                Err(error) => assert!(
                    expected.is_none() && error.to_string().contains("add shop to spec.allowRecreatedNamespaces"),
                    "{error}"
                ),
            }
        }
    }

    #[test]
    fn only_the_first_check_creates_a_repository_and_never_its_directory() {
        let home = tempfile::tempdir().unwrap();
        let share = home.path().join("share");
        let check = |id: &str| {
            let step = Step {
                access: Access {
                    location: share.display().to_string(),
                    id: id.to_owned(),
                    passphrase: "secret".into(),
                    ..Access::default()
                },
                relayed: None,
                destination: None,
                work: Work::Check {
                    scope: ReadBack::after(0, 7, Vec::new()),
                    version: String::new(),
                },
                writer: Writer::default(),
                data_dir: home.path().into(),
                chosen: None,
            };
            let outcome = step.run();
            assert_eq!(outcome.is_unavailable, outcome.error.is_some());
            outcome.error.map_or(Ok(outcome.repository_id), Err)
        };
        assert!(check("").unwrap_err().contains("does not exist"));
        std::fs::create_dir(&share).unwrap();
        assert!(check("known").unwrap_err().contains("finds no repository"));
        assert_eq!(check("").unwrap().len(), 64);
        assert!(check("known").unwrap_err().contains("and not known"));
    }
}

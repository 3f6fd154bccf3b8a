//! Reads of one namespace's backups and of their files. A member runs them in a child process. Everything here blocks.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, bail};
use engenho_restic::{Dumped, Error, Repository, Snapshot};
use foundation::human::rfc3339;
use serde::{Deserialize, Serialize};

use super::records::{self, Receiver, Record};
use super::request::{FileQuery, Origin, Source};
use crate::RepositoryConfig;
use crate::catalog::{self, Backup};
use crate::lineage::Catalog;
use crate::task::{Access, Choice, Incarnation};

/// Number of names that the error for a wrong path lists.
const NEAR_MAX: usize = 20;
/// The caveat of a backup that only an administrator usually gets.
const EARLIER: &str = "is of an earlier namespace of this name";

/// The backups that a user may read.
#[derive(Serialize, Deserialize)]
pub struct Scope {
    cluster: String,
    namespace: String,
    /// `None` for the backups of all namespaces that had the name.
    incarnation: Option<Incarnation>,
    /// The namespace that has the name now, if that is known.
    present: Option<Incarnation>,
    /// Name of the BackupRepository, and whether it offers the backups of other clusters.
    repository: Option<(String, bool)>,
}

impl Scope {
    /// Returns the scope of an administrator in the cluster's destination.
    pub fn new(cluster: &str, namespace: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            namespace: namespace.to_owned(),
            incarnation: None,
            present: None,
            repository: None,
        }
    }

    pub(crate) fn narrow(self, incarnation: Option<Incarnation>, repository: Option<(String, bool)>) -> Self {
        Self {
            incarnation,
            repository,
            ..self
        }
    }

    pub(crate) fn beside(self, present: Option<Incarnation>) -> Self {
        Self { present, ..self }
    }

    /// Returns the present namespace, or else that of the newest backup.
    fn latest(&self, snapshots: &[Snapshot]) -> Option<Incarnation> {
        let is_own = |snapshot: &&Snapshot| Backup::of(snapshot).is_some_and(|backup| self.is_of_name(&backup));
        self.present.clone().or_else(|| {
            let newest = snapshots.iter().filter(is_own).max_by_key(|snapshot| snapshot.time)?;
            Some(Incarnation {
                uid: catalog::namespace_uid(newest)?.to_owned(),
                created_ms: 0,
            })
        })
    }

    /// Returns whether a backup is of a namespace of this name in this cluster.
    fn is_of_name(&self, Backup { source, .. }: &Backup) -> bool {
        (&source.cluster, &source.claim.namespace) == (&self.cluster, &self.namespace)
    }

    /// It asks the rule of a Restore.
    fn permits(&self, backup: &Backup, snapshot: Option<&Snapshot>) -> bool {
        let choice = Choice {
            source: backup.source.claim.clone(),
            line: Vec::new(),
            snapshot: None,
            allows_other_clusters: self.repository.as_ref().is_some_and(|(_, allows)| *allows),
            namespace: self.incarnation.clone(),
        };
        backup.source.claim.namespace == self.namespace
            && choice.permits(&self.cluster, backup, snapshot.and_then(catalog::namespace_uid))
    }

    /// Sends the namespace's backups.
    pub fn list(&self, repository: &Repository, receive: Receiver<'_>) -> Result<()> {
        let (snapshots, unreadable) = repository.list_with_unreadable()?;
        let all = Catalog::of(snapshots.iter().filter_map(Backup::of).collect(), unreadable);
        let points_ms = first_points(&snapshots);
        let by_id = BTreeMap::from_iter(snapshots.iter().map(|snapshot| (snapshot.id.as_str(), snapshot)));
        let latest = self.latest(&snapshots);
        for backup in &all.backups {
            let snapshot = by_id.get(backup.id.as_str()).copied();
            let of = &backup.source;
            let mut source = Source {
                claim: of.claim.name.clone(),
                is_withheld: true,
                ..Source::default()
            };
            if self.permits(backup, snapshot) {
                let unknown = backup.unknown_format.as_ref();
                let problem = match backup.is_damaged {
                    true => Some("is damaged or missing"),
                    false => unknown.map(|_| "has the format of a newer release"),
                };
                let is_foreign = |latest: &Incarnation| !latest.owns(backup, snapshot.and_then(catalog::namespace_uid));
                let is_earlier = self.is_of_name(backup) && latest.as_ref().is_some_and(is_foreign);
                let caveats = [is_earlier.then_some(EARLIER), snapshot.and_then(catalog::caveat)];
                let caveat = Vec::from_iter(caveats.into_iter().flatten()).join(", and ");
                source = Source {
                    origin: Origin::Backup {
                        repository: self.repository.as_ref().map(|(name, _)| name.clone()),
                        id: backup.id.clone(),
                    },
                    time_ms: backup.time_ms,
                    point_ms: points_ms.get(backup.id.as_str()).copied(),
                    bytes: Some(backup.bytes),
                    claim_uids: vec![of.claim_uid.clone(), of.line.clone()],
                    node: of.node.clone(),
                    storage_class: of.storage_class.clone(),
                    is_block: of.block,
                    problem: problem.map(str::to_owned),
                    caveat: Some(caveat).filter(|caveat| !caveat.is_empty()),
                    is_withheld: false,
                    ..source
                };
            } else if !self.is_of_name(backup) {
                continue;
            }
            receive(Record::Source(Box::new(source)), &[])?;
        }
        let mut unlabelled = all.unlabelled.into_iter();
        unlabelled.try_for_each(|id| receive(Record::Unlabelled(id), &[]))
    }

    /// Sends the size or the content of a file or folder.
    pub fn send(&self, repository: &Repository, query: &FileQuery, receive: Receiver<'_>) -> Result<()> {
        let snapshots = repository.list_reporting(drop)?;
        let snapshot = snapshots.iter().find(|snapshot| snapshot.id == query.id);
        let backup = snapshot.and_then(Backup::of);
        let backup = backup.filter(|backup| self.permits(backup, snapshot));
        let backup = backup.context("the namespace has no such backup any more: repeat the command")?;
        let path = Path::new(&query.path);
        let sent = if query.wants_content {
            repository.dump(&backup.id, path, &mut |dumped| match dumped {
                Dumped::Entry(entry) => receive(Record::Entry(entry), &[]),
                Dumped::Data(data) => receive(Record::Data(data.len()), data),
            })
        } else {
            let size = repository.size_of_path(&backup.id, path);
            size.map_err(Into::into)
                .and_then(|size| receive(Record::Size(size.inodes, size.size_bytes), &[]))
        };
        match sent {
            Err(error) if matches!(error.downcast_ref(), Some(Error::NoFile { .. })) => {
                let (folder, names) = repository.nearest(&backup.id, path, NEAR_MAX + 1)?;
                let more = if names.len() > NEAR_MAX { ", and more" } else { "" };
                let names = Vec::from_iter(names.iter().take(NEAR_MAX).map(|name| format!("{name:?}")));
                bail!(
                    "the backup of {} from {} has no {path:?}, and its folder {folder:?} has {}{more}: give the path \
                     from the root of the volume, or another time with --at",
                    backup.source.claim,
                    rfc3339(backup.time_ms),
                    if names.is_empty() {
                        "nothing".to_owned()
                    } else {
                        names.join(", ")
                    }
                )
            }
            sent => sent,
        }
    }
}

/// Returns the time of the first recovery point that names each backup.
fn first_points(snapshots: &[Snapshot]) -> BTreeMap<&str, u64> {
    let prefix = catalog::names_tag("");
    let mut found = BTreeMap::new();
    for tags in snapshots.iter().map(|snapshot| &snapshot.tags) {
        let time_ms = tags
            .iter()
            .find_map(|tag| tag.strip_prefix("time=")?.parse::<u64>().ok());
        let Some(time_ms) = time_ms else { continue };
        for id in tags.iter().filter_map(|tag| tag.strip_prefix(&prefix)) {
            let first_ms = found.entry(id).or_insert(time_ms);
            *first_ms = time_ms.min(*first_ms);
        }
    }
    found
}

/// The repository of an [`Order`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Place {
    Destination(RepositoryConfig),
    Object(Access),
}

/// The input of the child process.
#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    pub place: Place,
    pub scope: Scope,
    /// `None` for the list of backups.
    pub file: Option<FileQuery>,
}

impl Order {
    fn run(&self, receive: Receiver<'_>) -> Result<()> {
        let repository = match &self.place {
            Place::Destination(config) => config.open_with_deadlines(RepositoryConfig::open)?,
            Place::Object(access) => access.open(false)?,
        };
        match &self.file {
            Some(query) => self.scope.send(&repository, query, receive),
            None => self.scope.list(&repository, receive),
        }
    }

    /// Returns a message without the repository's address, which is not a tenant's business.
    fn without_address(&self, message: String) -> String {
        let addresses = match &self.place {
            _ if self.scope.incarnation.is_none() && self.scope.repository.is_none() => return message,
            Place::Destination(config) => [Some(&config.location), config.s3_endpoint.as_ref()],
            Place::Object(access) => [Some(&access.location), access.endpoint.as_ref()],
        };
        let hide = |text: String, address: &String| text.replace(address.trim_end_matches('/'), "<repository>");
        addresses.into_iter().flatten().fold(message, hide)
    }
}

/// Carries out an order, and writes its records to standard output.
pub(crate) fn serve(order: &str) -> Result<()> {
    // serde's error could quote a credential.
    let order: Order = serde_json::from_str(order).ok().context("failed to decode the order")?;
    let mut output = BufWriter::new(io::stdout().lock());
    let last = match order.run(&mut |record, data| records::write(&mut output, &record, data)) {
        Ok(()) => Record::End,
        Err(error) => Record::Failed(order.without_address(format!("{error:#}"))),
    };
    records::write(&mut output, &last, &[])?;
    Ok(output.flush()?)
}

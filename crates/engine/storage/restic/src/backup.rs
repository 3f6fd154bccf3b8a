//! Backup of a directory. The snapshot file is written only after everything that it needs is found in the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jiff::Zoned;
use rustic_core::repofile::{BlobType, ConfigFile, SnapshotFile};
use rustic_core::{FileType, Id};

use crate::archiver::{Archiver, Packer};
use crate::error::{Error, Result};
use crate::lock::{Access, Lease, Lock};
use crate::metadata::pin_directory;
use crate::reader::Reader;
use crate::repository::{Repository, Snapshot};
use crate::storage::{file_name, hash};
use crate::walk::{Entries, Report, Source};
use crate::{cipher, parallel};

/// Number of runs of the archiver for one draft.
const ATTEMPTS_MAX: usize = 3;

/// The labels of a new snapshot, and its parent.
#[derive(Clone, Debug, Default)]
pub struct BackupRequest {
    pub host: String,
    /// Absolute path that the directory has in the snapshot.
    pub path: String,
    pub tags: Vec<String>,
    /// ID of an earlier snapshot of the directory. Files that have not changed since then are not read.
    pub parent: Option<String>,
    /// Growth of the repository beyond which the backup fails with [`Error::OverLimit`].
    pub added_bytes_max: Option<u64>,
    /// Set by another thread to end the backup with [`Error::Cancelled`].
    pub is_cancelled: Arc<AtomicBool>,
}

/// A completed backup.
#[derive(Clone, Debug)]
pub struct Backup {
    pub snapshot: Snapshot,
    /// Damage to the repository, and the first mount points that were skipped.
    pub warnings: Vec<String>,
    /// True if the first warning is about damage.
    pub has_found_damage: bool,
}

/// The repository at the start of a backup.
pub(crate) struct Survey {
    pub reader: Reader,
    /// The packs that are missing, truncated or known to be damaged.
    pub lost: BTreeSet<Id>,
}

impl Survey {
    /// Returns whether a blob is in a pack that is not lost.
    pub(crate) fn has(&self, kind: BlobType, id: Id) -> bool {
        let mut copies = self.reader.index.copies(kind, id);
        copies.any(|(pack, _)| !self.lost.contains(&pack))
    }

    /// Returns a warning if the repository is damaged.
    pub(crate) fn damage(&self) -> Option<String> {
        let packs = self.lost.iter().map(|id| file_name(FileType::Pack, id));
        let index_files = self.reader.index.damaged.iter();
        let mut names = packs.chain(index_files.map(|id| file_name(FileType::Index, id)));
        let first = names.next()?;
        let others = match names.count() {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        Some(format!(
            "the repository has a missing or damaged file ({first}{others}): this backup is complete, but older \
             backups may be damaged, so run `engenho volume check`"
        ))
    }
}

/// A snapshot whose data is in the repository, but whose own file is not.
pub(crate) struct Draft {
    snapshot: SnapshotFile,
    report: Arc<Report>,
}

/// One backup, from its lock to its snapshot file.
pub(crate) struct Run<'a> {
    repository: Repository,
    request: &'a BackupRequest,
    root: Arc<File>,
    /// The root's path in the snapshot.
    path: PathBuf,
    /// The snapshot's labels, and the start of the backup.
    labels: SnapshotFile,
    /// `None` only during a repair.
    lock: Option<Lock>,
    /// The bytes that packs may still take.
    room: AtomicU64,
    damage: Option<String>,
}

impl<'a> Run<'a> {
    pub(crate) fn start(
        repository: &Repository,
        root: Arc<File>,
        path: &str,
        request: &'a BackupRequest,
    ) -> Result<Self> {
        if path
            .strip_prefix('/')
            .is_none_or(|path| path.split('/').any(|name| matches!(name, "" | "." | "..")))
        {
            return Err(Error::InvalidInput(
                "the path in a backup must be absolute and normalised",
            ));
        }
        if request.tags.iter().any(|tag| tag.contains(',')) {
            return Err(Error::InvalidInput("the tags of a backup must not contain commas"));
        }
        let repository = repository.cancellable(&request.is_cancelled);
        let lock = repository.lock(Access::Shared)?;
        let mut labels = SnapshotFile {
            hostname: request.host.clone(),
            ..SnapshotFile::default()
        };
        labels.paths.add(request.path.clone());
        for tag in &request.tags {
            labels.tags.add(tag.clone());
        }
        Ok(Self {
            repository,
            request,
            root,
            path: path.into(),
            labels,
            lock: Some(lock),
            room: AtomicU64::new(request.added_bytes_max.unwrap_or(u64::MAX)),
            damage: None,
        })
    }

    fn lock(&self) -> Result<&Lock> {
        self.lock.as_ref().ok_or(Error::LockLost)
    }

    /// Stores the data of `entries`. Files that are as in `earlier`, or else in the request's parent, are not read.
    pub(crate) fn draft(&mut self, earlier: Option<&Draft>, entries: &dyn Fn(Arc<Report>) -> Entries) -> Result<Draft> {
        // A run can find that a tree which it relies on is damaged. The next run stores it again.
        for attempt in 0..ATTEMPTS_MAX {
            let repository = &self.repository;
            let parent = || match earlier {
                Some(earlier) if attempt + 1 < ATTEMPTS_MAX => Ok(Some(earlier.snapshot.clone())),
                None if attempt == 0 => self.parent(),
                _ => Ok(None),
            };
            let inputs = || parallel::join(|| repository.config(), parent);
            let (mut survey, (config, parent)) = parallel::join(|| repository.survey(), inputs)?;
            if self.damage.is_none() || earlier.is_none() {
                survey = self.repair(survey)?;
            }
            if let Some(draft) = self.try_draft(survey, &config, parent, entries)? {
                return Ok(draft);
            }
        }
        Err(Error::Format("data that the backup needs is missing".to_owned()))
    }

    /// Returns the request's parent. A backup needs none, so it may be forgotten or damaged.
    fn parent(&self) -> Result<Option<SnapshotFile>> {
        match self.request.parent.as_ref().map(|id| self.repository.find(id)) {
            Some(Err(Error::NoSnapshot { .. } | Error::Format(_))) => Ok(None),
            found => found.transpose(),
        }
    }

    /// restic reads only one copy of a blob, so a lost one should leave the index. That needs the exclusive lock. If
    /// the repository is in use, the next backup tries again.
    fn repair(&mut self, survey: Survey) -> Result<Survey> {
        let Some(damage) = survey.damage() else {
            return Ok(survey);
        };
        self.damage.get_or_insert(damage);
        drop((self.lock.take(), survey));
        if let Err(error) = self.repository.repair(Duration::ZERO) {
            tracing::warn!(%error, "failed to repair the index of the backup repository");
        }
        self.lock = Some(self.repository.lock(Access::Shared)?);
        self.repository.survey()
    }

    /// Returns `None` if the draft turns out to be incomplete.
    fn try_draft(
        &self,
        survey: Survey,
        config: &ConfigFile,
        parent: Option<SnapshotFile>,
        entries: &dyn Fn(Arc<Report>) -> Entries,
    ) -> Result<Option<Draft>> {
        let repository = &self.repository;
        let report = Arc::new(Report {
            is_cancelled: self.request.is_cancelled.clone(),
            ..Report::default()
        });
        let lease = &self.lock()?.lease;
        let (tree, summary) = Archiver {
            survey: &survey,
            packer: &Packer::new(repository, config, &survey, lease, &self.room, &report.failure)?,
            report: &report,
        }
        .run(
            config,
            parent.as_ref().map(|parent| parent.tree.into_inner()),
            entries(Arc::clone(&report)),
        )?;
        let mut snapshot = self.labels.clone();
        snapshot.tree = tree.into();
        snapshot.summary = Some(summary);
        // A draft has no ID.
        snapshot.parent = parent.and_then(|parent| Some(parent.id).filter(|id| !id.is_null()).or(parent.parent));
        let draft = Draft { snapshot, report };

        let Survey { mut reader, lost } = survey;
        let update = || reader.index.update(&*repository.storage, &repository.key);
        let ((), sizes) = parallel::join(update, || repository.pack_sizes())?;
        let stored = count_stored(&reader, &sizes, &lost, tree)?;
        repository.suspects.lock().extend(reader.damaged_packs());
        let ancestors = self.path.components().count() as u64 - 2;
        let is_complete = stored == Some(ancestors + draft.report.entries.load(Ordering::Relaxed));
        Ok(is_complete.then_some(draft))
    }

    /// Writes the snapshot file, which makes the draft a backup.
    pub(crate) fn commit(self, mut draft: Draft) -> Result<Backup> {
        if self.root.metadata().is_ok_and(|status| status.nlink() == 0) {
            return Err(Error::file(
                "back up",
                &self.path,
                "the directory was removed meanwhile",
            ));
        }
        if draft.report.has_ended() {
            return Err(Error::Cancelled);
        }
        let lease = &self.lock()?.lease;
        if let Some(summary) = &mut draft.snapshot.summary {
            summary.backup_start = self.labels.time.clone();
            summary.backup_end = Zoned::now();
            summary.backup_duration = summary.backup_end.duration_since(&summary.backup_start).as_secs_f64();
            summary.total_duration = summary.backup_duration;
        }
        let content = cipher::encrypt(&self.repository.key, &draft.snapshot)?;
        let (id, damage) = self.repository.store_snapshot(lease, hash(&content), content)?;
        draft.snapshot.id = id.into();
        let mut warnings = Vec::from_iter(self.damage.clone().or(damage));
        let has_found_damage = !warnings.is_empty();
        warnings.append(&mut draft.report.warnings.lock());
        Ok(Backup {
            snapshot: Snapshot::new(draft.snapshot),
            warnings,
            has_found_damage,
        })
    }
}

impl Repository {
    /// Backs up `directory`, which nobody may write to, without following links or entering mounts. Fails if any file
    /// cannot be read. Data that the repository has lost is stored again, with a warning.
    pub fn backup(&self, directory: &Path, request: &BackupRequest) -> Result<Backup> {
        let root = pin_directory(directory).map_err(|error| Error::file("back up", directory, error))?;
        self.archive(Arc::new(root), &request.path, request)
    }

    /// Backs up a directory that holds nothing but `file`, under `name`.
    pub fn backup_file(&self, file: &Path, name: &str, request: &BackupRequest) -> Result<Backup> {
        let root = File::open(file).map_err(|error| Error::file("back up", file, error))?;
        self.archive(Arc::new(root), &format!("{}/{name}", request.path), request)
    }

    /// Backs up `root`, which has `path` in the snapshot.
    fn archive(&self, root: Arc<File>, path: &str, request: &BackupRequest) -> Result<Backup> {
        let mut run = Run::start(self, Arc::clone(&root), path, request)?;
        let draft = run.draft(None, &|report| {
            let source = Source {
                root: Arc::clone(&root),
                path: path.into(),
                report,
            };
            Box::new(source.entries())
        })?;
        run.commit(draft)
    }

    /// Writes a snapshot file while the lock is held. Returns the result of [`Storage::write_snapshot`].
    ///
    /// [`Storage::write_snapshot`]: crate::storage::Storage::write_snapshot
    pub(crate) fn store_snapshot(&self, lease: &Lease, id: Id, content: Bytes) -> Result<(Id, Option<String>)> {
        lease.check()?;
        let written = self.storage.write_snapshot(id, content);
        let stored_id = written.as_ref().map_or(id, |stored| stored.0);
        written
            .and_then(|stored| lease.check().map(|()| stored))
            .inspect_err(|_| {
                // Report the first error, not that of the removal.
                let _ = self.storage.remove(&file_name(FileType::Snapshot, &stored_id));
            })
    }

    pub(crate) fn survey(&self) -> Result<Survey> {
        let mut reader = Reader::new(&self.storage, &self.key);
        // Other backups write their packs before the index, so the packs are listed last.
        reader.index.update(&*self.storage, &self.key)?;
        let mut lost = reader.index.lost_packs(&self.pack_sizes()?);
        let suspects = self.suspects.lock().clone();
        lost.extend(
            reader
                .index
                .packs()
                .map(|pack| pack.id)
                .filter(|id| suspects.contains(id)),
        );
        Ok(Survey { reader, lost })
    }
}

/// Returns the number of nodes below `root`, or `None` if a blob is missing. Fails if a pack was lost meanwhile.
fn count_stored(reader: &Reader, sizes: &BTreeMap<Id, u64>, lost: &BTreeSet<Id>, root: Id) -> Result<Option<u64>> {
    let mut count = 0;
    let walked = reader.walk(root, &mut |node| {
        count += 1;
        for id in node.content.iter().flatten().map(|id| id.into_inner()) {
            let copies = || {
                reader
                    .index
                    .copies(BlobType::Data, id)
                    .filter(|copy| !lost.contains(&copy.0))
            };
            if !copies().any(|(pack, blob)| blob.is_within(sizes.get(&pack))) {
                return Err(match copies().next() {
                    Some((pack, _)) => Error::LostPack {
                        name: file_name(FileType::Pack, &pack),
                    },
                    None => reader.loss(BlobType::Data, id),
                });
            }
        }
        Ok(())
    });
    match walked {
        Err(Error::Format(_)) => Ok(None),
        walked => walked.map(|()| Some(count)),
    }
}

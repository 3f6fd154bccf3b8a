//! Backup of a directory. The snapshot file is written only after everything that it needs is found in the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{BackupOptions, FileType, Id, ParentOptions};

use crate::error::{Error, Result};
use crate::index;
use crate::lock::{Access, Lock};
use crate::metadata::pin_directory;
use crate::reader::Reader;
use crate::repository::{Repository, Snapshot};
use crate::storage::file_name;
use crate::walk::{Report, Source};

/// The labels of a new snapshot, and its parent.
#[derive(Clone, Debug, Default)]
pub struct BackupRequest {
    pub host: String,
    /// Absolute path that the directory has in the snapshot.
    pub path: String,
    pub tags: Vec<String>,
    /// ID of an earlier snapshot of the directory. Files that have not changed since then are not read.
    pub parent: Option<String>,
    /// Set by another thread to end the backup with [`Error::Cancelled`].
    pub is_cancelled: Arc<AtomicBool>,
}

/// A completed backup.
#[derive(Clone, Debug)]
pub struct Backup {
    pub snapshot: Snapshot,
    /// Damage to the repository, the first mount points that were skipped, and files that changed meanwhile.
    pub warnings: Vec<String>,
}

/// The repository at the start of a backup.
struct Survey {
    reader: Reader,
    /// The intact index files, without the lost packs. rustic_core stores again whatever they lack.
    index_files: BTreeMap<Id, Bytes>,
    /// The packs that are missing, truncated or known to be damaged.
    lost: BTreeSet<Id>,
}

impl Survey {
    /// Returns a warning if the repository is damaged.
    fn damage(&self) -> Option<String> {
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

impl Repository {
    /// Backs up `directory`, without following links or entering mounts. Fails if any file cannot be read. Data that
    /// the repository has lost is stored again, with a warning.
    pub fn backup(&self, directory: &Path, request: &BackupRequest) -> Result<Backup> {
        let root = pin_directory(directory).map_err(|error| Error::file("back up", directory, error))?;
        self.cancellable(&request.is_cancelled)
            .archive(Arc::new(root), &request.path, request)
    }

    /// Backs up a directory that holds nothing but `file`, under `name`.
    pub fn backup_file(&self, file: &Path, name: &str, request: &BackupRequest) -> Result<Backup> {
        let root = File::open(file).map_err(|error| Error::file("back up", file, error))?;
        self.cancellable(&request.is_cancelled)
            .archive(Arc::new(root), &format!("{}/{name}", request.path), request)
    }

    /// Backs up `root`, which has `path` in the snapshot.
    fn archive(&self, root: Arc<File>, path: &str, request: &BackupRequest) -> Result<Backup> {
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
        let mut lock = self.lock(Access::Shared)?;
        let mut warning = None;
        // A run can find a damaged tree. It may also store only one of a tree and a file with the same bytes, which is
        // a fault of rustic_core. The next run adds what is missing.
        for parent in [request.parent.clone(), None, None] {
            let mut survey = self.survey()?;
            if let Some(damage) = survey.damage() {
                warning.get_or_insert(damage);
                // restic reads only one copy of a blob, so the lost one should leave the index. That needs the
                // exclusive lock. If the repository is in use, the next backup tries again.
                drop((lock, survey));
                if let Err(error) = self.repair(Duration::ZERO) {
                    tracing::warn!(%error, "failed to repair the index of the backup repository");
                }
                lock = self.lock(Access::Shared)?;
                survey = self.survey()?;
            }
            if let Some(mut backup) = self.try_backup(&lock, survey, &root, Path::new(path), request, parent)? {
                backup.warnings.splice(..0, warning);
                return Ok(backup);
            }
        }
        Err(Error::Format("data that the backup needs is missing".to_owned()))
    }

    fn survey(&self) -> Result<Survey> {
        let mut reader = Reader::new(&self.storage, &self.key);
        // Other backups write their packs before the index, so the packs are listed last.
        let mut index_files = reader.index.update(&*self.storage, &self.key)?;
        let mut lost = reader.index.lost_packs(&self.pack_sizes()?);
        let suspects = self.suspects.lock().clone();
        lost.extend(
            reader
                .index
                .packs()
                .map(|pack| pack.id)
                .filter(|id| suspects.contains(id)),
        );
        for (id, packs) in reader.index.files() {
            let kept = Vec::from_iter(packs.iter().filter(|pack| !lost.contains(&pack.id)));
            if kept.len() < packs.len() {
                index_files.insert(id, index::encode(&self.key, &kept)?);
            }
        }
        Ok(Survey {
            reader,
            index_files,
            lost,
        })
    }

    /// Reads the parent's trees into the cache, several packs at a time. rustic_core would wait for each in turn.
    fn prefetch_parent(&self, reader: &Reader, parent: &str) -> Result<()> {
        let walked = self
            .find(parent)
            .and_then(|parent| reader.walk(parent.tree.into_inner(), &mut |_| Ok(())));
        match walked {
            // A backup needs no parent.
            Err(Error::NoSnapshot { .. } | Error::Format(_)) => Ok(()),
            walked => walked,
        }
    }

    /// Returns `None` if the backup turns out to be incomplete.
    fn try_backup(
        &self,
        lock: &Lock,
        survey: Survey,
        root: &Arc<File>,
        path: &Path,
        request: &BackupRequest,
        parent: Option<String>,
    ) -> Result<Option<Backup>> {
        let Survey {
            mut reader,
            index_files,
            lost,
        } = survey;
        if let Some(parent) = parent.as_ref().filter(|_| self.storage.is_remote()) {
            self.prefetch_parent(&reader, parent)?;
        }
        let mut snapshot = SnapshotFile {
            hostname: request.host.clone(),
            ..SnapshotFile::default()
        };
        for tag in &request.tags {
            snapshot.tags.add(tag.clone());
        }
        // rustic_core 0.13 compares inode numbers only if it is told to ignore them.
        let parents = ParentOptions::default()
            .ignore_inode(true)
            .force(parent.is_none())
            .parents(Vec::<String>::from_iter(parent));
        let options = BackupOptions::default().no_scan(true).parent_opts(parents);
        let (snapshot, content, report) = self.operate(Some(lock), reader.windows.clone(), |opened, backend| {
            *backend.index.lock() = Some(index_files);
            let report = Arc::new(Report {
                failure: backend.failure.clone(),
                is_cancelled: request.is_cancelled.clone(),
                ..Report::default()
            });
            let source = Source {
                root: root.clone(),
                path: path.to_owned(),
                report,
            };
            let snapshot =
                opened
                    .to_indexed_ids()?
                    .archive(&options, &source, snapshot, &[request.path.as_str().into()])?;
            Ok((snapshot, backend.withheld(FileType::Snapshot)?, source.report))
        })?;
        if root.metadata().is_ok_and(|status| status.nlink() == 0) {
            return Err(Error::file("back up", path, "the directory was removed meanwhile"));
        }
        reader.index.update(&*self.storage, &self.key)?;
        let stored = self.count_stored(&reader, &lost, snapshot.tree.into_inner())?;
        self.suspects.lock().extend(reader.damaged_packs());
        let ancestors = path.components().count() as u64 - 2;
        if stored != Some(ancestors + report.entries.load(Ordering::Relaxed)) {
            return Ok(None);
        }
        let name = file_name(FileType::Snapshot, &snapshot.id);
        lock.lease.check()?;
        if report.has_ended() {
            return Err(Error::Cancelled);
        }
        if let Err(error) = self.storage.write(&name, content).and_then(|()| lock.lease.check()) {
            // Report the first error, not that of the removal.
            let _ = self.storage.remove(&name);
            return Err(error);
        }
        let warnings = report.warnings.lock().clone();
        Ok(Some(Backup {
            snapshot: Snapshot::new(snapshot),
            warnings,
        }))
    }

    /// Returns the number of nodes below `root`, or `None` if a blob is missing. Fails if a pack was lost meanwhile.
    fn count_stored(&self, reader: &Reader, lost: &BTreeSet<Id>, root: Id) -> Result<Option<u64>> {
        let sizes = self.pack_sizes()?;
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
}

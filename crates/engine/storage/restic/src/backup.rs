//! Backup of a directory. The snapshot file is written only after everything that it needs is found in the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{BackupOptions, FileType, Id, ParentOptions, ReadSource, RusticResult};

use crate::error::{Error, Result};
use crate::index;
use crate::lock::{Access, Lease, Lock};
use crate::metadata::pin_directory;
use crate::reader::Reader;
use crate::repository::{Repository, Snapshot};
use crate::storage::{file_name, hex};
use crate::walk::{Entries, Item, Report, Source};

/// Size of one read of a large file.
const READ_BYTES: usize = 256 << 10;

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
    /// The intact index files, without the lost packs. rustic_core stores again whatever they lack.
    index_files: BTreeMap<Id, Bytes>,
    /// The packs that are missing, truncated or known to be damaged.
    pub lost: BTreeSet<Id>,
}

impl Survey {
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
    content: Bytes,
    report: Arc<Report>,
}

/// The entries of one run of the archiver.
struct Input(Mutex<Option<Entries>>);

impl ReadSource for Input {
    type Open = Box<dyn Read + Send>;
    type Iter = Box<dyn Iterator<Item = RusticResult<Item>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let buffered = |mut item: Item| {
            if item.node.meta.size > READ_BYTES as u64 {
                let buffer = |open| Box::new(Buffered(BufReader::with_capacity(READ_BYTES, open))) as Self::Open;
                item.open = item.open.map(buffer);
            }
            Ok(item)
        };
        Box::new(self.0.lock().take().into_iter().flatten().map(buffered))
    }
}

/// The content of a large file. rustic_core's chunker asks for 4 KiB at a time, and after a short read never again for
/// more than it got. So each read is filled up.
struct Buffered(BufReader<Box<dyn Read + Send>>);

impl Read for Buffered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read(&mut buffer[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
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
    room: Arc<AtomicU64>,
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
            room: Arc::new(AtomicU64::new(request.added_bytes_max.unwrap_or(u64::MAX))),
            damage: None,
        })
    }

    fn lock(&self) -> Result<&Lock> {
        self.lock.as_ref().ok_or(Error::LockLost)
    }

    /// Stores the data of `entries`. Files that are as in `earlier`, or else in the request's parent, are not read.
    pub(crate) fn draft(&mut self, earlier: Option<&Draft>, entries: &dyn Fn(Arc<Report>) -> Entries) -> Result<Draft> {
        // A run can find a damaged tree. It may also store only one of a tree and a file with the same bytes, which is
        // a fault of rustic_core. The next run adds what is missing.
        let parents = match earlier.map(|earlier| hex(&earlier.snapshot.id)) {
            Some(id) => [Some(id.clone()), Some(id), None],
            None => [self.request.parent.clone(), None, None],
        };
        for parent in parents {
            let mut survey = self.repository.survey()?;
            if self.damage.is_none() || earlier.is_none() {
                survey = self.repair(survey)?;
            }
            if let Some(draft) = self.try_draft(survey, earlier, parent, entries)? {
                return Ok(draft);
            }
        }
        Err(Error::Format("data that the backup needs is missing".to_owned()))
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
        earlier: Option<&Draft>,
        parent: Option<String>,
        entries: &dyn Fn(Arc<Report>) -> Entries,
    ) -> Result<Option<Draft>> {
        let Survey {
            mut reader,
            index_files,
            lost,
        } = survey;
        let repository = &self.repository;
        if let Some(parent) = parent.as_ref().filter(|_| repository.storage.is_remote()) {
            let tree = match earlier {
                Some(earlier) => Ok(earlier.snapshot.tree),
                None => repository.find(parent).map(|parent| parent.tree),
            };
            // This reads the parent's trees into the cache, several packs at a time. rustic_core would wait for each.
            match tree.and_then(|tree| reader.walk(tree.into_inner(), &mut |_| Ok(()))) {
                // A backup needs no parent.
                Err(Error::NoSnapshot { .. } | Error::Format(_)) => {}
                walked => walked?,
            }
        }
        // rustic_core 0.13 compares inode numbers only if it is told to ignore them.
        let parents = ParentOptions::default()
            .ignore_inode(true)
            .force(parent.is_none())
            .parents(Vec::<String>::from_iter(parent));
        let options = BackupOptions::default().no_scan(true).parent_opts(parents);
        let draft = repository.operate(Some(self.lock()?), reader.windows.clone(), |opened, backend| {
            *backend.index.lock() = Some(index_files);
            backend.room.get_or_init(|| Arc::clone(&self.room));
            if let Some(earlier) = earlier {
                backend
                    .draft
                    .get_or_init(|| (*earlier.snapshot.id, earlier.content.clone()));
            }
            let report = Arc::new(Report {
                failure: backend.failure.clone(),
                is_cancelled: self.request.is_cancelled.clone(),
                ..Report::default()
            });
            let input = Input(Mutex::new(Some(entries(Arc::clone(&report)))));
            let paths = [self.request.path.as_str().into()];
            let snapshot = opened
                .to_indexed_ids()?
                .archive(&options, &input, self.labels.clone(), &paths)?;
            Ok(Draft {
                snapshot,
                content: backend.withheld(FileType::Snapshot)?,
                report,
            })
        })?;
        reader.index.update(&*repository.storage, &repository.key)?;
        let stored = repository.count_stored(&reader, &lost, draft.snapshot.tree.into_inner())?;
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
        let (id, damage) = self
            .repository
            .store_snapshot(lease, *draft.snapshot.id, draft.content)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_reads_are_short_only_at_the_end() {
        let runs = io::repeat(1).take(5).chain(io::repeat(2).take(READ_BYTES as u64));
        let mut content = Buffered(BufReader::with_capacity(READ_BYTES, Box::new(runs)));
        let counts = Vec::from_iter((0..66).map(|_| content.read(&mut [0; 4096]).unwrap()));
        assert_eq!(counts, [&[4096; 64][..], &[5, 0]].concat());
    }
}

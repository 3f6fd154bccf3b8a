//! Backup of a directory. The snapshot file is written only after everything that it needs is found in the repository.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustic_core::repofile::SnapshotFile;
use rustic_core::{BackupOptions, FileType, ParentOptions, TreeId};

use crate::error::{Error, Result};
use crate::lock::{Access, Lock};
use crate::metadata::pin_directory;
use crate::repository::{Indexed, Repository, Snapshot};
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
    /// The first mount points that were skipped, and files that changed meanwhile.
    pub warnings: Vec<String>,
}

impl Repository {
    /// Backs up `directory`, without following links or entering mounts. Fails if any file cannot be read.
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
        let lock = self.lock(Access::Shared)?;
        // In one run, rustic_core may store only one of a tree and a file with the same bytes. A second run adds the other.
        for parent in [request.parent.clone(), None] {
            if let Some(backup) = self.try_backup(&lock, &root, Path::new(path), request, parent)? {
                return Ok(backup);
            }
        }
        Err(Error::Format("data that the backup needs is missing".to_owned()))
    }

    /// Returns `None` if the backup turns out to be incomplete.
    fn try_backup(
        &self,
        lock: &Lock,
        root: &Arc<File>,
        path: &Path,
        request: &BackupRequest,
        parent: Option<String>,
    ) -> Result<Option<Backup>> {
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
        let (snapshot, content, report) = self.operate(Some(lock), |opened, backend| {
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
        let stored = self.operate(Some(lock), |opened, _| {
            self.count_stored(&opened.to_indexed()?, snapshot.tree)
        })?;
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

    /// Returns the number of nodes below `root`, or `None` if the index lacks a blob. Fails if a pack does.
    fn count_stored(&self, indexed: &Indexed, root: TreeId) -> Result<Option<u64>> {
        let packs = BTreeMap::from_iter(self.storage.list(FileType::Pack.dirname())?);
        let (mut count, mut trees) = (0, vec![root]);
        while let Some(tree) = trees.pop() {
            if indexed.get_index_entry(&tree).is_err() {
                return Ok(None);
            }
            for node in indexed.get_tree(&tree)?.nodes {
                for blob in node.content.iter().flatten() {
                    let Ok(entry) = indexed.get_index_entry(blob) else {
                        return Ok(None);
                    };
                    let pack = entry.pack.into_inner();
                    let end = u64::from(entry.location.offset) + u64::from(entry.location.length);
                    if packs.get(&pack).is_none_or(|bytes| *bytes < end) {
                        return Err(Error::LostPack {
                            name: file_name(FileType::Pack, &pack),
                        });
                    }
                }
                trees.extend(node.subtree);
                count += 1;
            }
        }
        Ok(Some(count))
    }
}

//! Restore of a snapshot into an empty directory. Every inode is created exclusively, so no link is ever followed.
//!
//! The inodes are created first. File content follows in the order of the packs, and the metadata comes last.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile};
use rustic_core::{DataId, Id};
use rustix::fs::{Advice, CWD, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::lookup;
use crate::error::{Error, Result};
use crate::metadata::{self, DEPTH_MAX, path_of, pin, pin_directory};
use crate::reader::{Reader, subtree};
use crate::repository::Repository;

/// A block of zeros becomes a hole.
pub(crate) const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Limits of the writes that are planned at a time, and of the paths of their files.
const BATCH_WRITES_MAX: usize = 100_000;
const BATCH_PATH_BYTES_MAX: usize = 16 << 20;

/// A blob of this size goes to the disk at once. Smaller ones wait for the final sync, which can join them.
const WRITEBACK_BYTES_MIN: u64 = 256 << 10;

/// A longer path is resolved step by step.
const PATH_BYTES_MAX: usize = 4000;

/// The totals of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Number of entries other than directories.
    pub files: u64,
    /// Sum of the files' lengths.
    pub size_bytes: u64,
}

impl Restored {
    pub(crate) fn count(&mut self, node: &Node) {
        if !node.is_dir() {
            self.files += 1;
            self.size_bytes = self.size_bytes.saturating_add(node.meta.size);
        }
    }
}

impl Repository {
    /// Restores the snapshot whose ID begins with `id`, and syncs it. `target` is an empty directory that nobody else
    /// writes to, and gets the metadata of the directory that was backed up. After an error it holds a part of the files.
    pub fn restore(&self, id: &str, target: &Path) -> Result<Restored> {
        self.restore_path(id, Path::new(""), target)
    }

    /// Restores the file or folder at `path` of a snapshot into the empty directory `target`, under its own name. An
    /// empty path or `/` restores everything, as [`Self::restore`] does.
    pub fn restore_path(&self, id: &str, path: &Path, target: &Path) -> Result<Restored> {
        let failed = |error: io::Error| Error::file("restore into", target, error);
        // It is opened first, because syncfs reports the write errors since then.
        let root = pin_directory(target)
            .and_then(|handle| File::open(path_of(&handle)))
            .map_err(failed)?;
        let inside = path_of(&root).join(".");
        if fs::read_dir(&inside).map_err(failed)?.next().is_some() {
            return Err(Error::NotEmpty {
                location: target.display().to_string(),
            });
        }
        // The files must not inherit ACLs from the target's parent.
        for name in ["system.posix_acl_default", "system.posix_acl_access"] {
            match rustix::fs::fremovexattr(&root, name) {
                Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => {}
                Err(error) => return Err(failed(error.into())),
            }
        }
        self.with_snapshot(id, |reader, snapshot| {
            let (nodes, top) = match lookup(reader, snapshot, path)? {
                Some(node) => (vec![node], None),
                None => {
                    let (tree, top) = top_directory(reader, snapshot)?;
                    (reader.tree(tree)?.nodes, top)
                }
            };
            let mut writer = Writer {
                reader,
                root: &root,
                links: BTreeMap::new(),
                batch: Batch::default(),
                restored: Restored::default(),
            };
            writer.fill(&root, Path::new(""), &nodes)?;
            writer.write_batch()?;
            writer.apply_metadata(&root, Path::new(""), &nodes)?;
            if let Some(node) = &top {
                metadata::apply(&inside, node).map_err(failed)?;
            }
            rustix::fs::syncfs(&root).map_err(|error| failed(error.into()))?;
            Ok(writer.restored)
        })
    }
}

/// Returns the tree of the directory that was backed up, and its node unless that is the root tree. restic records an
/// absolute path, but its trees have only the components that were on its command line.
pub(crate) fn top_directory(reader: &Reader, snapshot: &SnapshotFile) -> Result<(Id, Option<Node>)> {
    let mut tree = snapshot.tree.into_inner();
    let mut top = (tree, None);
    let paths = Vec::from_iter(snapshot.paths.iter().map(Path::new));
    let [path] = paths.as_slice() else {
        return Ok(top);
    };
    let mut walked = PathBuf::new();
    for _ in path.components() {
        let mut nodes = reader.tree(tree)?.nodes;
        let Some(node) = nodes.pop().filter(|node| nodes.is_empty() && node.is_dir()) else {
            break;
        };
        tree = subtree(&node)?;
        walked.push(node.name());
        if path.ends_with(&walked) {
            top = (tree, Some(node));
        }
    }
    Ok(top)
}

/// The identity of an inode with several links. Its number alone can be reused during a backup.
pub(crate) type HardLinkKey = (u64, u64, NodeType, Option<Vec<DataId>>);

pub(crate) fn hard_link_key(node: &Node) -> Option<HardLinkKey> {
    let meta = &node.meta;
    let is_linked = !node.is_dir() && meta.links > 1 && meta.inode != 0;
    is_linked.then(|| (meta.device_id, meta.inode, node.node_type.clone(), node.content.clone()))
}

fn file_name(node: &Node) -> Result<OsString> {
    let name = node.name().into_owned();
    if matches!(name.as_bytes(), b"" | b"." | b"..") || name.as_bytes().contains(&b'/') {
        return Err(Error::Format(format!("{name:?} is not a file name")));
    }
    Ok(name)
}

/// Adds the file to the error for lost content, which remains [damage](Error::is_damage).
fn lost_in(file: &Path, error: Error) -> Error {
    match error {
        Error::Format(cause) => Error::Format(format!("{cause}, so {file:?} is incomplete")),
        error => error,
    }
}

/// File content that has yet to be written.
#[derive(Default)]
struct Batch {
    /// Paths below the root.
    files: Vec<PathBuf>,
    path_bytes: usize,
    /// The blobs, in the order of the files.
    blobs: Vec<Id>,
    /// The positions in `files` and the offsets at which each blob belongs.
    targets: BTreeMap<Id, Vec<(usize, usize)>>,
    writes: usize,
}

struct Writer<'a> {
    reader: &'a Reader,
    root: &'a File,
    /// The first path of each inode with several links.
    links: BTreeMap<HardLinkKey, PathBuf>,
    batch: Batch,
    restored: Restored,
}

impl Writer<'_> {
    /// Creates the inodes of `nodes` in `directory`, which is at `relative` below the root.
    fn fill(&mut self, directory: &File, relative: &Path, nodes: &[Node]) -> Result<()> {
        if relative.components().count() > DEPTH_MAX {
            return Err(Error::file("restore", relative, "too many nested directories"));
        }
        for node in nodes {
            let name = file_name(node)?;
            let (path, relative) = (path_of(directory).join(&name), relative.join(&name));
            let failed = |error: io::Error| Error::file("restore", &relative, error);
            self.restored.count(node);
            if let Some(key) = hard_link_key(node) {
                if let Some(first) = self.links.get(&key) {
                    self.at(first, |first| fs::hard_link(first, &path)).map_err(failed)?;
                    continue;
                }
                self.links.insert(key, relative.clone());
            }
            if let Some(file) = create(&path, node).map_err(failed)? {
                self.plan_content(&file, &relative, node)?;
            } else if node.is_dir() {
                let below = self.reader.tree(subtree(node)?)?.nodes;
                self.fill(&pin(directory, &name).map_err(failed)?, &relative, &below)?;
            }
        }
        Ok(())
    }

    /// Calls `work` with a path of `relative`, which can be longer than `PATH_MAX`. Its parents are all directories
    /// that the restore has created.
    fn at<T>(&self, relative: &Path, work: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        if relative.as_os_str().len() <= PATH_BYTES_MAX {
            return work(&path_of(self.root).join(relative));
        }
        let mut directory = self.root.try_clone()?;
        let mut names = relative.iter();
        let last = names.next_back().unwrap_or_default();
        for name in names {
            directory = pin(&directory, name)?;
        }
        work(&path_of(&directory).join(last))
    }

    /// Adds a file's content to the batch, and sets its length.
    fn plan_content(&mut self, file: &File, relative: &Path, node: &Node) -> Result<()> {
        let mut offset = 0;
        for id in node.content.iter().flatten().map(|id| id.into_inner()) {
            if self.batch.writes >= BATCH_WRITES_MAX || self.batch.path_bytes >= BATCH_PATH_BYTES_MAX {
                self.write_batch()?;
            }
            let batch = &mut self.batch;
            if offset == 0 || batch.files.is_empty() {
                batch.files.push(relative.to_owned());
                batch.path_bytes += relative.as_os_str().len();
            }
            let targets = batch.targets.entry(id).or_default();
            if targets.is_empty() {
                batch.blobs.push(id);
            }
            targets.push((batch.files.len() - 1, offset as usize));
            batch.writes += 1;
            let bytes = self.reader.data_bytes(id);
            offset += bytes.map_err(|error| lost_in(relative, error))?;
        }
        file.set_len(offset)
            .map_err(|error| Error::file("restore", relative, error))
    }

    fn write_batch(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        let open = |path: &Path| {
            let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            Ok(File::from(rustix::fs::open(path, flags, Mode::empty())?))
        };
        self.reader.read_data(batch.blobs.iter().copied(), &|id, content| {
            // A hole repeats one blob.
            if content.is_some_and(|content| content.chunks(BLOCK_BYTES).all(|block| ZEROS.starts_with(block))) {
                return Ok(());
            }
            for (file, offset) in batch.targets.get(&id).into_iter().flatten() {
                let relative = &batch.files[*file];
                let lost = || lost_in(relative, self.reader.loss(BlobType::Data, id));
                let content = content.ok_or_else(lost)?;
                self.at(relative, open)
                    .and_then(|file| {
                        write_sparse(&file, *offset, content).map(|()| start_writeback(&file, *offset, content))
                    })
                    .map_err(|error| Error::file("restore", relative, error))?;
            }
            Ok(())
        })
    }

    /// A write would change the times, and clear the setuid bit and capabilities, so this comes after all of them.
    fn apply_metadata(&self, directory: &File, relative: &Path, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            let name = file_name(node)?;
            let relative = relative.join(&name);
            let failed = |error: io::Error| Error::file("restore", &relative, error);
            if node.is_dir() {
                let below = self.reader.tree(subtree(node)?)?.nodes;
                self.apply_metadata(&pin(directory, &name).map_err(failed)?, &relative, &below)?;
            }
            metadata::apply(&path_of(directory).join(&name), node).map_err(failed)?;
        }
        Ok(())
    }
}

/// Creates an inode, and returns it if it is a regular file.
fn create(path: &Path, node: &Node) -> io::Result<Option<File>> {
    let special = |kind: FileType, device: u64| {
        rustix::fs::mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, device).map_err(io::Error::from)
    };
    match &node.node_type {
        NodeType::File => {
            return File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)
                .map(Some);
        }
        NodeType::Dir => DirBuilder::new().mode(0o700).create(path)?,
        NodeType::Symlink { .. } => symlink(node.node_type.to_link(), path)?,
        NodeType::Dev { device } => special(FileType::BlockDevice, *device)?,
        NodeType::Chardev { device } => special(FileType::CharacterDevice, *device)?,
        NodeType::Fifo => special(FileType::Fifo, 0)?,
        NodeType::Socket => special(FileType::Socket, 0)?,
    }
    Ok(None)
}

/// Has the disk work on a large blob while the next ones are fetched. The final sync reports its errors.
fn start_writeback(file: &File, offset: usize, data: &[u8]) {
    if let Some(length) = NonZeroU64::new(data.len() as u64).filter(|length| length.get() >= WRITEBACK_BYTES_MIN) {
        // On dirty pages, this advice starts their writeback without waiting for it.
        let _ = rustix::fs::fadvise(file, offset as u64, Some(length), Advice::DontNeed);
    }
}

/// Writes `data` at `offset`, except where it fills a block of the file with zeros.
fn write_sparse(file: &File, offset: usize, data: &[u8]) -> io::Result<()> {
    let (mut unwritten, mut start) = (0, 0);
    while start < data.len() {
        let end = data.len().min(start + BLOCK_BYTES - (offset + start) % BLOCK_BYTES);
        if ZEROS.starts_with(&data[start..end]) {
            file.write_all_at(&data[unwritten..start], (offset + unwritten) as u64)?;
            unwritten = end;
        }
        start = end;
    }
    file.write_all_at(&data[unwritten..], (offset + unwritten) as u64)
}

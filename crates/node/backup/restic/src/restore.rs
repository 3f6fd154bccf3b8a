//! Restore of a snapshot into an empty directory. Every inode is created exclusively, so no link is ever followed.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use rustic_core::repofile::{BlobType, Node, NodeType, SnapshotFile};
use rustic_core::{BlobId, TreeId};
use rustix::fs::{CWD, FileType, Mode};
use rustix::io::Errno;

use crate::error::{Error, Result};
use crate::metadata::{self, DEPTH_MAX, path_of, pin, pin_directory};
use crate::repository::{Indexed, Repository};
use crate::storage::{hash, hex};

/// A block of zeros becomes a hole.
const BLOCK_BYTES: usize = 4096;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// The totals of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Number of entries other than directories.
    pub files: u64,
    /// Sum of the files' lengths.
    pub size_bytes: u64,
}

impl Repository {
    /// Restores the snapshot whose ID begins with `id`, and syncs it. `target` is an empty directory that nobody else
    /// writes to, and gets the metadata of the directory that was backed up. After an error it holds a part of the files.
    pub fn restore(&self, id: &str, target: &Path) -> Result<Restored> {
        let failed = |error: io::Error| Error::file("restore into", target, error);
        // It is opened first, because syncfs reports the write errors since then.
        let root = pin_directory(target)
            .and_then(|handle| File::open(path_of(&handle)))
            .map_err(failed)?;
        let path = path_of(&root).join(".");
        if fs::read_dir(&path).map_err(failed)?.next().is_some() {
            return Err(Error::NotEmpty {
                location: target.display().to_string(),
            });
        }
        let lock = self.lock_if_possible()?;
        let snapshot = self.find(id)?;
        // The files must not inherit ACLs from the target's parent.
        for name in ["system.posix_acl_default", "system.posix_acl_access"] {
            match rustix::fs::fremovexattr(&root, name) {
                Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => {}
                Err(error) => return Err(failed(error.into())),
            }
        }
        self.operate(lock.as_ref(), |opened, _| {
            let indexed = opened.to_indexed()?;
            let top = top_directory(&indexed, &snapshot)?;
            let mut writer = Writer {
                indexed: &indexed,
                root: &root,
                links: BTreeMap::new(),
                restored: Restored::default(),
            };
            writer.fill(&root, Path::new(""), top.as_ref().map_or(Ok(snapshot.tree), subtree)?)?;
            if let Some(node) = &top {
                metadata::apply(&path, node).map_err(failed)?;
            }
            rustix::fs::syncfs(&root).map_err(|error| failed(error.into()))?;
            Ok(writer.restored)
        })
    }

    fn find(&self, prefix: &str) -> Result<SnapshotFile> {
        let mut found = self.storage.list(rustic_core::FileType::Snapshot.dirname())?;
        found.retain(|(id, _)| hex(id).starts_with(prefix));
        match found.as_slice() {
            [(id, _)] if !prefix.is_empty() => self.read_snapshot(*id),
            _ => Err(Error::NoSnapshot { id: prefix.to_owned() }),
        }
    }
}

fn subtree(node: &Node) -> Result<TreeId> {
    node.subtree
        .ok_or_else(|| Error::Format(format!("the directory {:?} has no tree", node.name)))
}

/// Returns the directory that was backed up, or `None` if that is the root tree. restic records an absolute path, but
/// its trees have only the components that were on its command line.
fn top_directory(indexed: &Indexed, snapshot: &SnapshotFile) -> Result<Option<Node>> {
    let paths = Vec::from_iter(snapshot.paths.iter().map(Path::new));
    let [path] = paths.as_slice() else {
        return Ok(None);
    };
    let (mut top, mut tree, mut walked) = (None, snapshot.tree, PathBuf::new());
    for _ in path.components() {
        let mut nodes = indexed.get_tree(&tree)?.nodes;
        let Some(node) = nodes.pop().filter(|node| nodes.is_empty() && node.is_dir()) else {
            break;
        };
        tree = subtree(&node)?;
        walked.push(node.name());
        if path.ends_with(&walked) {
            top = Some(node);
        }
    }
    Ok(top)
}

struct Writer<'a> {
    indexed: &'a Indexed,
    root: &'a File,
    /// The first path of each inode with several links. An inode number alone can be reused during a backup.
    links: BTreeMap<(u64, u64, NodeType, Option<Vec<rustic_core::DataId>>), PathBuf>,
    restored: Restored,
}

impl Writer<'_> {
    /// Restores `tree` into `directory`, which is at `relative` below the root.
    fn fill(&mut self, directory: &File, relative: &Path, tree: TreeId) -> Result<()> {
        if relative.components().count() > DEPTH_MAX {
            return Err(Error::file("restore", relative, "too many nested directories"));
        }
        for node in self.indexed.get_tree(&tree)?.nodes {
            let name = node.name().into_owned();
            if matches!(name.as_bytes(), b"" | b"." | b"..") || name.as_bytes().contains(&b'/') {
                return Err(Error::Format(format!("{name:?} is not a file name")));
            }
            let (path, relative) = (path_of(directory).join(&name), relative.join(&name));
            let failed = |error: io::Error| Error::file("restore", &relative, error);
            self.create(&path, &relative, &node).map_err(failed)?;
            if node.is_dir() {
                self.fill(&pin(directory, &name).map_err(failed)?, &relative, subtree(&node)?)?;
            } else {
                self.restored.files += 1;
                self.restored.size_bytes = self.restored.size_bytes.saturating_add(node.meta.size);
            }
            metadata::apply(&path, &node).map_err(failed)?;
        }
        Ok(())
    }

    fn create(&mut self, path: &Path, relative: &Path, node: &Node) -> io::Result<()> {
        if !node.is_dir() && node.meta.links > 1 && node.meta.inode != 0 {
            let inode = (
                node.meta.device_id,
                node.meta.inode,
                node.node_type.clone(),
                node.content.clone(),
            );
            if let Some(first) = self.links.get(&inode) {
                return self.link(first, path);
            }
            self.links.insert(inode, relative.to_owned());
        }
        let special = |kind: FileType, device: u64| {
            rustix::fs::mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, device).map_err(io::Error::from)
        };
        match &node.node_type {
            NodeType::File => self.write_file(path, node),
            NodeType::Dir => DirBuilder::new().mode(0o700).create(path),
            NodeType::Symlink { .. } => symlink(node.node_type.to_link(), path),
            NodeType::Dev { device } => special(FileType::BlockDevice, *device),
            NodeType::Chardev { device } => special(FileType::CharacterDevice, *device),
            NodeType::Fifo => special(FileType::Fifo, 0),
            NodeType::Socket => special(FileType::Socket, 0),
        }
    }

    /// `first` is resolved step by step, because it can be longer than `PATH_MAX`.
    fn link(&self, first: &Path, path: &Path) -> io::Result<()> {
        let (mut directory, mut names) = (self.root.try_clone()?, first.iter());
        let last = names.next_back().unwrap_or_default();
        for name in names {
            directory = pin(&directory, name)?;
        }
        fs::hard_link(path_of(&directory).join(last), path)
    }

    fn write_file(&self, path: &Path, node: &Node) -> io::Result<()> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let (mut offset, mut verified) = (0, None);
        for id in node.content.iter().flatten() {
            let blob = self
                .indexed
                .get_blob_cached(&BlobId::from(*id), BlobType::Data)
                .map_err(|error| io::Error::other(Error::from(error)))?;
            // A hole repeats one blob.
            if verified.replace(*id) != Some(*id) && hash(&blob) != id.into_inner() {
                return Err(io::Error::other(Error::Format(format!(
                    "the blob {id} has the wrong content"
                ))));
            }
            write_sparse(&file, offset, &blob)?;
            offset += blob.len();
        }
        file.set_len(offset as u64)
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

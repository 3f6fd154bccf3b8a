//! A file or folder of a snapshot as a stream of entries and content, with bounded memory.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, Node};
use serde::{Deserialize, Serialize};

use crate::entry::lookup;
use crate::error::{Error, Result};
use crate::metadata::DEPTH_MAX;
use crate::reader::{Reader, subtree};
use crate::repository::Repository;
use crate::restore::top_directory;

/// Limits of the content and of the items that are read ahead.
const BATCH_BYTES_MAX: u64 = 32 << 20;
const BATCH_ITEMS_MAX: usize = 4096;

/// An inode of a snapshot. A folder comes before its entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The number of folders above it in the stream.
    pub depth: usize,
    /// Its name, as the snapshot has it. A receiver must check it.
    pub name: Vec<u8>,
    /// Its type.
    pub kind: EntryKind,
    /// The permissions, without the setuid, setgid and sticky bits.
    pub mode: u32,
    /// The IDs of its user and its group.
    pub owner: (u32, u32),
    /// The time of its last modification, in Unix seconds and nanoseconds.
    pub modified: (i64, i32),
}

/// The type of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EntryKind {
    /// A regular file. Its content follows.
    File,
    /// A directory.
    Folder,
    /// A symbolic link with this target.
    Link(Vec<u8>),
    /// A device, a pipe or a socket.
    Special,
}

/// An item of the stream.
pub enum Dumped<'a> {
    /// The next inode.
    Entry(Entry),
    /// The next piece of the latest file.
    Data(&'a [u8]),
}

enum Item {
    Entry(Entry),
    Blob(Id),
}

struct Dump<'a, E> {
    reader: &'a Reader,
    receive: &'a mut dyn FnMut(Dumped<'_>) -> Result<(), E>,
    items: Vec<Item>,
    bytes: u64,
}

impl<E: From<Error>> Dump<'_, E> {
    fn add(&mut self, node: &Node, depth: usize) -> Result<(), E> {
        if depth > DEPTH_MAX {
            return Err(Error::Format("too many nested directories".to_owned()).into());
        }
        let kind = match node {
            _ if node.is_file() => EntryKind::File,
            _ if node.is_dir() => EntryKind::Folder,
            _ if node.is_symlink() => EntryKind::Link(node.node_type.to_link().as_os_str().as_bytes().to_vec()),
            _ => EntryKind::Special,
        };
        let modified = node.meta.mtime.unwrap_or_default();
        self.push(Item::Entry(Entry {
            depth,
            name: node.name().as_bytes().to_vec(),
            kind,
            mode: node.meta.mode.unwrap_or(0o700) & 0o777,
            owner: (node.meta.uid.unwrap_or(0), node.meta.gid.unwrap_or(0)),
            modified: (modified.as_second(), modified.subsec_nanosecond()),
        }))?;
        for id in node.content.iter().flatten().filter(|_| node.is_file()) {
            self.bytes += self.reader.data_bytes(id.into_inner())?;
            self.push(Item::Blob(id.into_inner()))?;
        }
        if node.is_dir() {
            for child in &self.reader.tree(subtree(node)?)?.nodes {
                self.add(child, depth + 1)?;
            }
        }
        Ok(())
    }

    fn push(&mut self, item: Item) -> Result<(), E> {
        self.items.push(item);
        if self.bytes >= BATCH_BYTES_MAX || self.items.len() >= BATCH_ITEMS_MAX {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), E> {
        let reader = self.reader;
        let ids = self.items.iter().filter_map(|item| match item {
            Item::Blob(id) => Some(*id),
            Item::Entry(_) => None,
        });
        let blobs = Mutex::new(BTreeMap::new());
        reader.read_data(ids, &|id, content| {
            let content = content.ok_or_else(|| reader.loss(BlobType::Data, id))?;
            blobs.lock().insert(id, content.to_vec());
            Ok(())
        })?;
        let blobs = blobs.into_inner();
        self.bytes = 0;
        for item in std::mem::take(&mut self.items) {
            (self.receive)(match item {
                Item::Entry(entry) => Dumped::Entry(entry),
                Item::Blob(id) => Dumped::Data(blobs.get(&id).ok_or_else(|| reader.loss(BlobType::Data, id))?),
            })?;
        }
        Ok(())
    }
}

impl Repository {
    /// Passes the file or folder at `path` of a snapshot to `receive`. For an empty path, the entries of the snapshot's
    /// root have the depth 0. It takes no lock, so that a slow receiver delays no prune.
    pub fn dump<E: From<Error>>(
        &self,
        id: &str,
        path: &Path,
        receive: &mut dyn FnMut(Dumped<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let snapshot = self.find(id)?;
        let reader = self.reader()?;
        let nodes = match lookup(&reader, &snapshot, path)? {
            Some(node) => vec![node],
            None => reader.tree(top_directory(&reader, &snapshot)?.0)?.nodes,
        };
        let mut dump = Dump {
            reader: &reader,
            receive,
            items: Vec::new(),
            bytes: 0,
        };
        nodes.iter().try_for_each(|node| dump.add(node, 0))?;
        dump.flush()
    }

    /// Returns the deepest folder of a snapshot above `path`, and the names in it that most resemble the next component.
    /// Those of folders end with a slash.
    pub fn nearest(&self, id: &str, path: &Path, names_max: usize) -> Result<(PathBuf, Vec<String>)> {
        let snapshot = self.find(id)?;
        let reader = self.reader()?;
        let mut nodes = reader.tree(top_directory(&reader, &snapshot)?.0)?.nodes;
        let mut folder = PathBuf::from("/");
        let mut wanted = String::new();
        for name in path.iter().filter(|name| *name != "/" && *name != ".") {
            wanted = name.to_string_lossy().to_lowercase();
            let Some(node) = nodes.iter().find(|node| node.is_dir() && node.name() == name) else {
                break;
            };
            nodes = reader.tree(subtree(node)?)?.nodes;
            folder.push(name);
        }
        let ranked = nodes.iter().map(|node| {
            let name = node.name().to_string_lossy().into_owned() + if node.is_dir() { "/" } else { "" };
            let lower = name.to_lowercase();
            let shared = lower.chars().zip(wanted.chars()).take_while(|(a, b)| a == b).count();
            (std::cmp::Reverse(shared), name)
        });
        let ranked = std::collections::BTreeSet::from_iter(ranked).into_iter();
        Ok((folder, ranked.take(names_max).map(|(_, name)| name).collect()))
    }
}

//! Lookup of one file or folder in a snapshot, and reads of small files into memory.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, Node, SnapshotFile};

use crate::error::{Error, Result};
use crate::parallel;
use crate::reader::{Reader, subtree};
use crate::repository::Repository;
use crate::restore::top_directory;

/// Returns the node at `path` below the directory that was backed up, or `None` for that directory itself. It follows
/// no link.
pub(crate) fn lookup(reader: &Reader, snapshot: &SnapshotFile, path: &Path) -> Result<Option<Node>> {
    let missing = || Error::NoFile { path: path.to_owned() };
    let mut found: Option<Node> = None;
    for component in path.components() {
        let name = match component {
            Component::Normal(name) => name,
            Component::RootDir | Component::CurDir => continue,
            _ => return Err(Error::InvalidInput("a path in a backup must not contain `..`")),
        };
        let tree = match &found {
            None => top_directory(reader, snapshot)?.0,
            Some(node) if node.is_dir() => subtree(node)?,
            Some(_) => return Err(missing()),
        };
        let mut nodes = reader.tree(tree)?.nodes.into_iter();
        found = Some(nodes.find(|node| node.name() == name).ok_or_else(missing)?);
    }
    Ok(found)
}

impl Repository {
    /// Returns the content of the regular file at `path` in the snapshot whose ID begins with `id`.
    pub fn read_file(&self, id: &str, path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
        let content = self.read_files(&[id], path, bytes_max)?.pop();
        content.unwrap_or_else(|| Err(Error::NoSnapshot { id: id.to_owned() }))
    }

    /// As [`Self::read_file`] for each of these snapshots, with one load of the index. It takes a lock only to tell
    /// damage from the effect of a prune.
    pub fn read_files(&self, ids: &[&str], path: &Path, bytes_max: u64) -> Result<Vec<Result<Vec<u8>>>> {
        let read_all = |reader: &Reader| {
            parallel::map(ids, parallel::REQUESTS_MAX, |id| {
                match self.find(id).and_then(|found| read(reader, &found, path, bytes_max)) {
                    Err(error @ (Error::Storage(_) | Error::Cancelled)) => Err(error),
                    content => Ok(content),
                }
            })
        };
        let files = read_all(&self.reader()?)?;
        if !files.iter().any(|file| file.as_ref().is_err_and(Error::is_damage)) {
            return Ok(files);
        }
        let _lock = self.lock_if_possible()?;
        self.with_reader(read_all)
    }
}

fn read(reader: &Reader, snapshot: &SnapshotFile, path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    let node = lookup(reader, snapshot, path)?.filter(Node::is_file);
    let node = node.ok_or_else(|| Error::file("read", path, "it is not a regular file"))?;
    let ids = Vec::from_iter(node.content.iter().flatten().map(|id| id.into_inner()));
    if ids.iter().map(|id| reader.data_bytes(*id)).sum::<Result<u64>>()? > bytes_max {
        return Err(Error::file(
            "read",
            path,
            format!("it is larger than {bytes_max} bytes"),
        ));
    }
    let blobs = Mutex::new(BTreeMap::new());
    reader.read_data(ids.iter().copied(), &|id, content| {
        let content = content.ok_or_else(|| reader.loss(BlobType::Data, id))?;
        blobs.lock().insert(id, content.to_vec());
        Ok(())
    })?;
    let blobs = blobs.into_inner();
    Ok(Vec::from_iter(ids.iter().filter_map(|id| blobs.get(id)).map(Vec::as_slice)).concat())
}

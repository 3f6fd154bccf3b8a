//! The size of one snapshot, and its verification, without a restore.

use std::collections::BTreeSet;
use std::path::Path;

use rustic_core::Id;
use rustic_core::repofile::{BlobType, Node};

use crate::entry::lookup;
use crate::error::{Error, Result};
use crate::reader::{Reader, subtree};
use crate::repository::Repository;
use crate::restore::{BLOCK_BYTES, Restored, hard_link_key, top_directory};
use crate::storage::hash;

/// The chunker cuts a run of zeros into blobs of this length.
const ZERO_BLOB_BYTES: usize = 512 << 10;

/// The space that a restore of a snapshot needs. An inode with several links counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSize {
    /// Number of inodes of every type, without the target directory.
    pub inodes: u64,
    /// Number of directories among them.
    pub directories: u64,
    /// Sum of the files' lengths.
    pub size_bytes: u64,
    /// Upper bound of the files' data on disk, in blocks of 4 KiB and without the holes that a restore is sure to
    /// leave. It does not include directories, inodes and the other metadata of the file system.
    pub allocated_bytes: u64,
}

impl Repository {
    /// Measures the snapshot whose ID begins with `id`. Reads its trees, but no file content.
    pub fn size(&self, id: &str) -> Result<SnapshotSize> {
        self.size_of_path(id, Path::new(""))
    }

    /// Measures what [`Self::restore_path`] would write.
    pub fn size_of_path(&self, id: &str, path: &Path) -> Result<SnapshotSize> {
        self.peek_at_snapshot(id, |reader, snapshot| {
            let zeros = hash(&vec![0; ZERO_BLOB_BYTES]);
            let mut size = SnapshotSize::default();
            let mut linked = BTreeSet::new();
            let mut add = |node: &Node| {
                if hard_link_key(node).is_none_or(|key| linked.insert(key)) {
                    size.inodes += 1;
                    size.directories += u64::from(node.is_dir());
                    add_content(reader, node, zeros, &mut size)?;
                }
                Ok(())
            };
            match lookup(reader, snapshot, path)? {
                None => reader.walk(top_directory(reader, snapshot)?.0, &mut add)?,
                Some(node) => {
                    add(&node)?;
                    if node.is_dir() {
                        reader.walk(subtree(&node)?, &mut add)?;
                    }
                }
            }
            Ok(size)
        })
    }

    /// Reads and verifies everything that a restore of the snapshot would, and writes no file. Returns the totals that
    /// the restore would, or fails at the first damage.
    pub fn verify(&self, id: &str) -> Result<Restored> {
        self.with_snapshot(id, |reader, snapshot| {
            let mut totals = Restored::default();
            let mut blobs = BTreeSet::new();
            reader.walk(top_directory(reader, snapshot)?.0, &mut |node| {
                totals.count(node);
                blobs.extend(node.content.iter().flatten().map(|id| id.into_inner()));
                Ok(())
            })?;
            reader.read_data(blobs.into_iter(), &|id, content| {
                content.map(drop).ok_or_else(|| reader.loss(BlobType::Data, id))
            })?;
            Ok(totals)
        })
    }

    /// Returns whether the snapshot `id` restores if any of `others` does. It reads only the content that they do not
    /// all share with it, because damage to the rest affects all alike.
    pub fn can_replace(&self, id: &str, others: &[String]) -> Result<bool> {
        let _lock = self.lock_if_possible()?;
        let is_loss = |error: &Error| error.is_damage() || matches!(error, Error::NoSnapshot { .. });
        self.with_reader(|reader| {
            let mut shared: Option<BTreeSet<Id>> = None;
            for other in others {
                match (self.content_of(reader, other), &mut shared) {
                    (Ok(blobs), Some(shared)) => shared.retain(|blob| blobs.contains(blob)),
                    (Ok(blobs), shared) => *shared = Some(blobs),
                    (Err(error), _) if is_loss(&error) => {}
                    (Err(error), _) => return Err(error),
                }
            }
            let Some(shared) = shared else { return Ok(true) };
            let read = self.content_of(reader, id).and_then(|blobs| {
                reader.read_data(blobs.difference(&shared).copied(), &|id, content| {
                    content.map(drop).ok_or_else(|| reader.loss(BlobType::Data, id))
                })
            });
            match read {
                Err(error) if is_loss(&error) => Ok(false),
                read => read.map(|()| true),
            }
        })
    }

    /// Returns the blobs of a snapshot's files.
    fn content_of(&self, reader: &Reader, id: &str) -> Result<BTreeSet<Id>> {
        let mut blobs = BTreeSet::new();
        reader.walk(top_directory(reader, &self.find(id)?)?.0, &mut |node| {
            blobs.extend(node.content.iter().flatten().map(|id| id.into_inner()));
            Ok(())
        })?;
        Ok(blobs)
    }
}

fn add_content(reader: &Reader, node: &Node, zeros: Id, size: &mut SnapshotSize) -> Result<()> {
    let block = BLOCK_BYTES as u64;
    let mut offset = 0;
    // The end of the last block that is counted.
    let mut counted = 0;
    for id in node.content.iter().flatten().map(|id| id.into_inner()) {
        let end = offset + reader.data_bytes(id)?;
        if id != zeros {
            let start = (offset - offset % block).max(counted);
            counted = end.next_multiple_of(block);
            size.allocated_bytes += counted - start;
        }
        offset = end;
    }
    size.size_bytes += offset;
    Ok(())
}

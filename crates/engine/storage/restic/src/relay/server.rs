//! The side of a relay that has the repository. It trusts nothing that the client sends.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, ConfigFile, MasterKey, SnapshotFile};
use rustic_core::{FileType, Id};

use super::packs::{self, Packs};
use super::{Request, Response, decode, encode, refusal};
use crate::error::{Error, Result};
use crate::label::{self, Unreadable};
use crate::lock::{Access, Lock};
use crate::pack::Pack;
use crate::reader::Reader;
use crate::repository::{Repository, Snapshot};
use crate::storage::{CONFIG, file_name, hash, hex};
use crate::{cipher, index};

/// Size of a client's packs, whatever the repository's configuration says.
const PACK_BYTES: u32 = 8 << 20;
const SNAPSHOT_BYTES_MAX: usize = 64 << 10;
/// Limits of a backup. A few trees that name each other twice could otherwise occupy every later check for ever.
const ENTRIES_MAX: u64 = 1 << 27;
const HEIGHT_MAX: usize = 2 * crate::metadata::DEPTH_MAX;
/// Number of blobs that a client may add. The relay keeps an entry for each in memory.
const ADDED_BLOBS_MAX: usize = 1 << 24;

/// The size of a tree, with each subtree as often as it is named.
#[derive(Clone, Copy, Default)]
struct Extent {
    entries: u64,
    height: usize,
}

/// A client's right to a snapshot. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    None,
    /// It sees the tags, the time and the size.
    List,
    Read,
    Forget,
}

/// The part of a repository that a client may use.
pub trait Scope {
    /// Returns the right to an existing snapshot.
    fn right(&self, snapshot: &Snapshot) -> Right;
    /// Returns the bytes that it may add for one new snapshot, or `None` if it may not write.
    fn room(&self) -> Option<u64>;
    /// Returns whether that snapshot may have these labels.
    fn accepts(&self, snapshot: &Snapshot) -> bool;
}

/// The repository's data. It is loaded, and locked, at the client's first use.
struct Data {
    lock: Option<Lock>,
    reader: Reader,
    packs: Packs,
    /// The client's packs that no real index file names yet.
    unindexed: Vec<Pack>,
    damage: Option<String>,
}

/// Serves one client.
pub struct Relay<'a> {
    repository: &'a Repository,
    scope: &'a dyn Scope,
    client_key: MasterKey,
    config: ConfigFile,
    /// The snapshots that the client sees. Those with [`Right::None`] are damaged, and may be anybody's.
    snapshots: BTreeMap<Id, Right>,
    data: Option<Data>,
    /// `None` if the client may not write, or has made its snapshot.
    room: Option<u64>,
    is_over_limit: bool,
    added_blobs: usize,
}

#[derive(Clone, Copy)]
enum Folder {
    Packs,
    Index,
    Snapshots,
    Labels,
}

impl Folder {
    fn parse(name: &str) -> Option<Self> {
        match name {
            "data" => Some(Self::Packs),
            "index" => Some(Self::Index),
            "snapshots" => Some(Self::Snapshots),
            label::FOLDER => Some(Self::Labels),
            _ => None,
        }
    }
}

/// No name of the client reaches the storage: each is built again from these parts.
fn parse_name(name: &str) -> Option<(Folder, Id)> {
    let id = name.rsplit_once('/')?.1.parse().ok()?;
    Some((Folder::parse(name.split_once('/')?.0)?, id))
}

impl<'a> Relay<'a> {
    /// Reads the repository's snapshots.
    pub fn new(repository: &'a Repository, scope: &'a dyn Scope) -> Result<Self> {
        let (mut known, unreadable) = repository.list_with_unreadable()?;
        let mut snapshots = BTreeMap::new();
        for one in unreadable {
            match one {
                Unreadable::Damaged(label) | Unreadable::Missing(label) => known.push(label),
                Unreadable::Unlabelled(id) => snapshots.extend(id.parse::<Id>().ok().map(|id| (id, Right::None))),
            }
        }
        for snapshot in &known {
            let right = scope.right(snapshot);
            if right > Right::None {
                snapshots.extend(snapshot.id.parse::<Id>().ok().map(|id| (id, right)));
            }
        }
        let mut config = repository.config()?;
        config.datapack_size = Some(PACK_BYTES);
        config.treepack_size = Some(PACK_BYTES);
        config.datapack_growfactor = Some(0);
        config.treepack_growfactor = Some(0);
        Ok(Self {
            repository,
            scope,
            client_key: MasterKey::new(),
            config,
            snapshots,
            data: None,
            room: scope.room(),
            is_over_limit: false,
            added_blobs: 0,
        })
    }

    /// Returns whether the client has tried to add more than its room.
    pub fn is_over_limit(&self) -> bool {
        self.is_over_limit
    }

    /// Returns the response to a request of a [`Link`](super::Link).
    pub fn answer(&mut self, request: &Bytes) -> Bytes {
        let response = decode(request).and_then(|(request, body)| self.handle(request, &body));
        response
            .and_then(|(response, body)| encode(&response, &body))
            .or_else(|error| encode(&Response::Failed(error.into()), &[]))
            .unwrap_or_default()
    }

    fn handle(&mut self, request: Request, body: &[u8]) -> Result<(Response, Bytes)> {
        let response = match request {
            Request::Open => Response::Opened {
                key: self.client_key.clone(),
                id: self.repository.id().to_owned(),
                location: self.repository.storage.location(),
            },
            Request::List(folder) => Response::Files(self.list(&folder)?),
            Request::Read(name, range) => match self.read(&name, range)? {
                Some(content) => return Ok((Response::Found, content)),
                None => Response::Missing,
            },
            Request::Write(name) => match parse_name(&name) {
                Some((Folder::Packs, id)) => self.add_pack(id, body).map(|()| Response::Done)?,
                Some((Folder::Snapshots, _)) => self.add_snapshot(body)?,
                Some((Folder::Labels, id)) if self.right(id) == Right::Forget => {
                    self.repository.label(&hex(&id))?;
                    Response::Done
                }
                _ => return Err(refusal("to write that file")),
            },
            Request::Remove(name) => match parse_name(&name) {
                Some((Folder::Snapshots, id)) if self.right(id) == Right::Forget => {
                    self.repository.forget(&[hex(&id)])?;
                    Response::Done
                }
                // It goes with its snapshot.
                Some((Folder::Labels, _)) => Response::Done,
                _ => return Err(refusal("to delete that file")),
            },
        };
        Ok((response, Bytes::new()))
    }

    fn right(&self, id: Id) -> Right {
        self.snapshots.get(&id).copied().unwrap_or(Right::None)
    }

    fn list(&mut self, folder: &str) -> Result<Vec<(Id, u64)>> {
        let repository = self.repository;
        match Folder::parse(folder) {
            None => Ok(Vec::new()),
            Some(Folder::Packs) => {
                let packs = &self.data()?.packs;
                Ok(packs.list(&repository.pack_sizes()?))
            }
            Some(Folder::Index) => {
                let files = self.data()?.packs.index_files.iter();
                Ok(files.map(|(id, content)| (*id, content.len() as u64)).collect())
            }
            Some(Folder::Snapshots | Folder::Labels) => {
                let mut files = repository.storage.list(folder)?;
                files.retain(|(id, _)| self.snapshots.contains_key(id));
                Ok(files)
            }
        }
    }

    fn read(&mut self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        let repository = self.repository;
        let client_key = self.client_key.clone();
        if name == CONFIG {
            repository.confirm_identity()?;
            return cipher::encrypt(&client_key, &self.config).map(Some);
        }
        let (name, id) = match parse_name(name) {
            Some((Folder::Packs, id)) => {
                let range = range.unwrap_or(0..usize::MAX);
                let keys = [&repository.key, &client_key];
                return self.data()?.packs.read(&*repository.storage, keys, id, range);
            }
            Some((Folder::Index, id)) => return Ok(self.data()?.packs.index_files.get(&id).cloned()),
            Some((Folder::Snapshots, id)) => (file_name(FileType::Snapshot, &id), id),
            Some((Folder::Labels, id)) => (label::label_name(&id), id),
            None => return Ok(None),
        };
        let Some(right) = self.snapshots.get(&id) else {
            return Ok(None);
        };
        // A damaged file is shown as an empty one.
        Ok(repository.storage.read_verified(&name, &id)?.map(|content| {
            let is_shown = *right > Right::None && hash(&content) == id;
            let converted = cipher::convert(&repository.key, &client_key, &content);
            converted.filter(|_| is_shown).unwrap_or_default()
        }))
    }

    fn data(&mut self) -> Result<&mut Data> {
        let data = match self.data.take() {
            Some(data) => data,
            None => self.load()?,
        };
        Ok(self.data.insert(data))
    }

    fn load(&self) -> Result<Data> {
        let repository = self.repository;
        let take_lock = || match self.room {
            Some(_) => repository.lock(Access::Shared).map(Some),
            None => repository.lock_if_possible(),
        };
        let mut lock = take_lock()?;
        let mut survey = repository.survey()?;
        let damage = survey.damage();
        // As in a backup without a relay, lost packs should leave the index.
        if damage.is_some() && self.room.is_some() {
            drop((lock, survey));
            if let Err(error) = repository.repair(Duration::ZERO) {
                tracing::warn!(%error, "failed to repair the index of the backup repository");
            }
            lock = take_lock()?;
            survey = repository.survey()?;
        }
        let reader = survey.reader;
        let blobs = packs::reachable(&reader, self.readable_trees()?)?;
        // A restore can use what is left of a truncated pack, but a backup must not.
        let lost = self.room.map(|_| survey.lost).unwrap_or_default();
        let packs = Packs::select(&reader, &lost, |blob| blobs.contains(blob), &self.client_key)?;
        Ok(Data {
            lock,
            reader,
            packs,
            unindexed: Vec::new(),
            damage,
        })
    }

    fn readable_trees(&self) -> Result<Vec<Id>> {
        let mut trees = Vec::new();
        for (id, _) in self.snapshots.iter().filter(|(_, right)| **right >= Right::Read) {
            match self.repository.read_snapshot(*id) {
                Ok(snapshot) => trees.push(snapshot.tree.into_inner()),
                Err(Error::NoSnapshot { .. } | Error::Format(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(trees)
    }

    fn add_pack(&mut self, shown_id: Id, content: &[u8]) -> Result<()> {
        let room = self.room.ok_or_else(|| refusal("to store data"))?;
        let Some(left) = room.checked_sub(content.len() as u64) else {
            self.is_over_limit = true;
            return Err(Error::OverLimit);
        };
        let repository = self.repository;
        let keys = [&repository.key, &self.client_key];
        let (pack, converted) = packs::accept(keys, content, self.config.version > 1)?;
        self.added_blobs += pack.blobs.len();
        if self.added_blobs > ADDED_BLOBS_MAX {
            return Err(refusal("a backup of that many new files: split the volume"));
        }
        self.room = Some(left);
        let data = self.data()?;
        repository.storage.write(&pack.name(), converted)?;
        let copy = Pack {
            id: pack.id,
            blobs: pack.blobs.clone(),
        };
        data.packs.insert(shown_id, copy);
        data.unindexed.push(pack);
        Ok(())
    }

    fn add_snapshot(&mut self, content: &[u8]) -> Result<Response> {
        let sealed = Some(content).filter(|_| self.room.is_some() && content.len() <= SNAPSHOT_BYTES_MAX);
        let key = &self.client_key;
        let sent = sealed.and_then(|sealed| cipher::decrypt_within::<SnapshotFile>(key, sealed, SNAPSHOT_BYTES_MAX));
        let sent = sent.filter(|sent| self.scope.accepts(&Snapshot::new(sent.clone())));
        let sent = sent.ok_or_else(|| refusal("the new backup: check the clocks of both machines, and try again"))?;
        let file = SnapshotFile {
            time: sent.time,
            tree: sent.tree,
            paths: sent.paths,
            hostname: sent.hostname,
            tags: sent.tags,
            summary: sent.summary,
            ..SnapshotFile::default()
        };
        let repository = self.repository;
        let data = self.data()?;
        data.store_index(repository)?;
        data.verify_tree(file.tree.into_inner(), 0, &mut BTreeMap::new())?;
        let content = cipher::encrypt(&repository.key, &file)?;
        let id = hash(&content);
        let lease = &data.lock.as_ref().ok_or(Error::LockLost)?.lease;
        repository.store_snapshot(lease, id, content)?;
        let damage = data.damage.take();
        self.room = None;
        self.snapshots.insert(id, Right::Forget);
        Ok(Response::Saved(id, damage))
    }
}

impl Data {
    fn store_index(&mut self, repository: &Repository) -> Result<()> {
        let lease = &self.lock.as_ref().ok_or(Error::LockLost)?.lease;
        let packs = Vec::from_iter(&self.unindexed);
        for part in index::split(&packs) {
            let content = index::encode(&repository.key, part, None)?;
            lease.check()?;
            repository
                .storage
                .write(&file_name(FileType::Index, &hash(&content)), content)?;
        }
        self.unindexed.clear();
        self.reader.index.update(&*repository.storage, &repository.key)?;
        Ok(())
    }

    /// Fails unless the client has sent, or could read, every blob below a tree. It could otherwise read another's blob,
    /// by naming it in a backup of its own. `seen` has the extents of the trees that have passed.
    fn verify_tree(&self, id: Id, depth: usize, seen: &mut BTreeMap<Id, Extent>) -> Result<Extent> {
        let foreign = || refusal("a backup whose data it has not received");
        let malformed = || refusal("a backup with malformed or too many directories");
        if let Some(extent) = seen.get(&id) {
            return Ok(*extent);
        }
        if !self.packs.has(BlobType::Tree, id) {
            return Err(foreign());
        }
        if depth > HEIGHT_MAX {
            return Err(malformed());
        }
        let mut extent = Extent::default();
        let mut subtrees = Vec::new();
        for node in self.reader.tree(id)?.nodes {
            if node.is_dir() != node.subtree.is_some() {
                return Err(malformed());
            }
            let mut content = node.content.iter().flatten();
            if !content.all(|id| self.packs.has(BlobType::Data, id.into_inner())) {
                return Err(foreign());
            }
            subtrees.extend(node.subtree.map(|tree| tree.into_inner()));
            extent.entries += 1;
        }
        for subtree in subtrees {
            let below = self.verify_tree(subtree, depth + 1, seen)?;
            extent.entries += below.entries;
            extent.height = extent.height.max(below.height + 1);
        }
        if extent.entries > ENTRIES_MAX || extent.height > HEIGHT_MAX {
            return Err(malformed());
        }
        seen.insert(id, extent);
        Ok(extent)
    }
}

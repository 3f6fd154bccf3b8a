//! A replica's state at one log index, and its encodings: Raft snapshot, backup and state hash.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::Hash32;
use revoada_core::consensus::ApplicationSnapshot;
use revoada_core::dedupe::Dedupe;
use revoada_core::state::MeshState;
use revoada_log::{SnapshotRef, SnapshotStore};
use serde::{Deserialize, Serialize};

use super::state_machine::{StoredMeta, raft_view};
use super::{codec, v1};
use crate::membership::MembershipView;

/// Maximum size of the mesh section of a snapshot.
const SECTION_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The mesh section of a snapshot.
#[derive(Serialize, Deserialize)]
pub(super) struct MeshSnapshot {
    pub mesh: MeshState,
    pub dedupe: Dedupe,
    pub changed: u64,
}

impl MeshSnapshot {
    pub(crate) fn read(input: &mut dyn Read) -> io::Result<Self> {
        Ok(codec::decode("mesh state of a snapshot", &read_section(input)?)?)
    }
}

/// The hash of a replica's state after one log entry. It is equal on all healthy replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// Index of the entry.
    pub index: u64,
    /// BLAKE3 of the mesh state and the application's state.
    pub hash: Hash32,
}

/// A consistent copy of the state, taken under the state machine's lock and written outside it. All writing methods
/// block.
pub struct StateSnapshot {
    pub(super) meta: StoredMeta,
    pub(super) mesh: MeshSnapshot,
    pub(super) app: Mutex<Box<dyn ApplicationSnapshot>>,
}

impl StateSnapshot {
    /// Returns the index of the last included entry.
    pub fn index(&self) -> u64 {
        self.meta.position()
    }

    /// Returns the term of the last included entry.
    pub fn term(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| **id.committed_leader_id())
    }

    /// Returns the membership view of this state.
    pub fn membership_view(&self) -> io::Result<MembershipView> {
        membership_view(&self.meta, &self.mesh)
    }

    /// Writes the state as the replica's newest Raft snapshot.
    pub(super) fn store(&mut self, store: &SnapshotStore) -> io::Result<SnapshotRef> {
        let mut writer = store.begin()?;
        write_section(&mut writer, &codec::encode(&self.mesh))?;
        self.app.get_mut().write(&mut writer)?;
        writer.finish(&v1::encode(&self.meta), self.index())
    }

    /// Writes the state for a backup: the snapshot's metadata, then the snapshot's bytes.
    pub fn export(&mut self, out: &mut dyn Write) -> io::Result<()> {
        write_section(out, &v1::encode(&self.meta))?;
        write_section(out, &codec::encode(&self.mesh))?;
        self.app.get_mut().export(out)
    }

    /// Hashes the state. The deduplication table is excluded, because it holds error texts that differ between
    /// versions.
    pub fn hash(&mut self) -> io::Result<StateHash> {
        let mut hasher = blake3::Hasher::new_derive_key("engenho 2026 state hash v1");
        write_section(&mut hasher, &codec::encode(&self.mesh.mesh))?;
        self.app.get_mut().export(&mut hasher)?;
        Ok(StateHash {
            index: self.index(),
            hash: Hash32(hasher.finalize().into()),
        })
    }
}

/// Streams the output of [`StateSnapshot::export`] into a snapshot store. Returns the membership view of that state.
pub(crate) fn import(input: &mut dyn Read, store: &SnapshotStore) -> io::Result<MembershipView> {
    let raw_meta = read_section(input)?;
    let meta: StoredMeta = v1::decode("snapshot meta", &raw_meta)?;
    let mesh = MeshSnapshot::read(input)?;
    let mut writer = store.begin()?;
    write_section(&mut writer, &codec::encode(&mesh))?;
    io::copy(input, &mut writer)?;
    writer.finish(&raw_meta, meta.position())?;
    membership_view(&meta, &mesh)
}

/// Reads the membership view from the beginning of the output of [`StateSnapshot::export`].
pub(crate) fn exported_view(input: &mut dyn Read) -> io::Result<MembershipView> {
    let meta: StoredMeta = v1::decode("snapshot meta", &read_section(input)?)?;
    membership_view(&meta, &MeshSnapshot::read(input)?)
}

fn membership_view(meta: &StoredMeta, snapshot: &MeshSnapshot) -> io::Result<MembershipView> {
    let state = Arc::new(snapshot.mesh.clone());
    MembershipView::new(snapshot.changed, state, raft_view(&meta.membership)).map_err(io::Error::other)
}

fn write_section(out: &mut dyn Write, section: &Bytes) -> io::Result<()> {
    out.write_all(&(section.len() as u64).to_le_bytes())?;
    out.write_all(section)
}

fn read_section(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    input.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > SECTION_BYTES_MAX {
        let what = format!("snapshot claims {length} bytes of mesh state");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    let mut raw = Vec::new();
    input.take(length).read_to_end(&mut raw)?;
    Ok(raw)
}

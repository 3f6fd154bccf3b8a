//! Requests, handles and states of snapshots.

use serde::{Deserialize, Serialize};

use crate::Volume;

/// A desired snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotRequest {
    /// Time of the request in Unix milliseconds.
    pub requested_ms: u64,
    /// Set if the volume had no file system at that time.
    pub blank: bool,
    /// For the temporary snapshot behind a clone, the clone's claim. The volume controller removes such a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone: Option<crate::ClaimRef>,
}

/// Progress of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotState {
    /// Neither requested nor stored.
    Absent,
    /// Requested, but not usable yet.
    Pending,
    /// Usable as a source.
    Ready {
        /// Size of the volume when the snapshot was taken.
        size_bytes: u64,
        /// The nodes that have it.
        nodes: Vec<String>,
    },
    /// It will never be usable, for this reason.
    Failed(String),
    /// No longer requested, but still stored.
    Deleting,
}

/// The `snapshotHandle` of a VolumeSnapshotContent: `VOLUME/ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotHandle {
    /// Name of the Volume.
    pub volume: String,
    /// ID of the snapshot: a DNS label that is never used twice in a cluster.
    pub id: String,
}

impl SnapshotHandle {
    /// Parses a handle.
    pub fn parse(text: &str) -> Option<Self> {
        let (volume, id) = text.split_once('/')?;
        (Self::is_name(volume) && Self::is_name(id)).then(|| Self {
            volume: volume.to_owned(),
            id: id.to_owned(),
        })
    }

    /// Returns whether a text is valid as the name of a Volume or the ID of a snapshot. Both become file names.
    pub fn is_name(text: &str) -> bool {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        (1..=63).contains(&text.len()) && !text.starts_with('-') && text.bytes().all(is_allowed)
    }
}

impl std::fmt::Display for SnapshotHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.volume, self.id)
    }
}

impl Volume {
    /// Maximum number of snapshots of one volume.
    pub const SNAPSHOTS_MAX: usize = 64;

    /// The annotation by which the volume controller tells the nodes that the format level allows layers.
    pub const LAYERS_ANNOTATION: &str = "storage.engenho.io/copy-on-write";

    /// Returns whether nodes may store this volume's snapshots as copy-on-write layers.
    pub fn allows_layers(&self) -> bool {
        let mut annotations = self.metadata.annotations.iter().flatten();
        annotations.any(|(key, value)| key == Self::LAYERS_ANNOTATION && value == "true")
    }

    /// Sets [`Self::LAYERS_ANNOTATION`].
    pub fn allow_layers(&mut self) {
        let annotations = self.metadata.annotations.get_or_insert_default();
        annotations.insert(Self::LAYERS_ANNOTATION.to_owned(), "true".to_owned());
    }

    /// Adds the request for a snapshot, unless it exists. The caller then writes the object.
    ///
    /// # Errors
    /// The reason, for a status or an Event.
    pub fn request_snapshot(&mut self, id: &str, now_unix_ms: u64) -> Result<&mut SnapshotRequest, String> {
        if !self.spec.snapshots.contains_key(id) {
            if self.metadata.deletion_timestamp.is_some() {
                return Err(format!("volume {} is being deleted", self.name()));
            }
            if self.spec.snapshots.len() >= Self::SNAPSHOTS_MAX {
                return Err(format!(
                    "volume {} has {} snapshots; delete one first",
                    self.name(),
                    Self::SNAPSHOTS_MAX
                ));
            }
        }
        let request = SnapshotRequest {
            requested_ms: now_unix_ms,
            blank: self.may_format(),
            clone: None,
        };
        Ok(self.spec.snapshots.entry(id.to_owned()).or_insert(request))
    }
}

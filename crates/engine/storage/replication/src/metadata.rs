//! The stored state of a replica. The encoding is positional, so any change needs a new version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Regions, ReplicaReport, WireError, wire};

/// See [`ReplicaReport`] for the fields that it shares.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub origin: u64,
    pub instance: u64,
    pub size_bytes: u64,
    pub complete: bool,
    pub fence: u64,
    pub active: u64,
    pub write_set: BTreeMap<String, u64>,
    pub joined: u64,
    /// The boot in which the image was last opened.
    pub boot_id: String,
    /// The token of the writer whose acknowledged writes are all here, flushed or not.
    pub holds: Option<u64>,
    /// The regions that left the bitmap while another replica lacked them.
    pub missed: Regions,
    /// `missed` and the bitmap cover every change that is unknown to a replica last active in this epoch or later.
    pub missed_since: u64,
}

impl Metadata {
    pub fn report(&self) -> ReplicaReport {
        ReplicaReport {
            instance: self.instance,
            size_bytes: self.size_bytes,
            complete: self.complete,
            fence: self.fence,
            active: self.active,
            write_set: self.write_set.clone(),
            joined: self.joined,
        }
    }
}

/// Decodes the metadata that a replica gave to [`crate::Disk::save`], for an inventory.
pub fn describe(metadata: &[u8]) -> Result<ReplicaReport, WireError> {
    wire::decode::<Metadata>(metadata).map(|metadata| metadata.report())
}

//! The stored state of a replica. The encoding is positional, so any change needs a new version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Regions, ReplicaReport, WireError, wire};

/// A point in a volume's history: an epoch, and a round that rises with sessions and checkpoints.
pub(crate) type Stamp = (u64, u64);

/// The number of departures that are remembered.
const DEPARTURES_MAX: usize = 16;

/// The point at which the volume went on without an image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Departure {
    pub instance: u64,
    /// The last epoch and round that the remaining replicas had stored. The image can have confirmed a later one
    /// only if they were rolled back.
    pub stamp: (u64, u64),
}

/// See [`ReplicaReport`] for the fields that it shares.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub origin: u64,
    pub instance: u64,
    pub size_bytes: u64,
    pub complete: bool,
    pub fence: u64,
    pub active: u64,
    pub write_set: BTreeMap<String, u64>,
    pub joined: u64,
    /// The boot in which the image was created or last activated.
    pub boot_id: String,
    /// The token of the writer whose acknowledged writes are all here, flushed or not.
    pub holds: Option<u64>,
    /// The regions that left the bitmap while another replica lacked them.
    pub missed: Regions,
    /// `missed` and the bitmap cover every change that is unknown to a replica with this stamp or a later one.
    pub missed_since: Stamp,
    pub round: u64,
    /// A stamp that every complete replica has stored. One with an earlier stamp was rolled back.
    pub confirmed: Stamp,
    /// The images that have left the write set, the latest first.
    pub departures: Vec<Departure>,
}

impl Metadata {
    pub(crate) fn stamp(&self) -> Stamp {
        (self.active, self.round)
    }

    /// Returns the departures that hold once the volume continues from this replica with the given write set.
    pub(crate) fn departures_for(&self, write_set: &BTreeMap<String, u64>) -> Vec<Departure> {
        let stamp = if mutated!("depart-early") {
            self.confirmed
        } else {
            self.stamp()
        };
        let latest = self.write_set.values().map(|&instance| Departure { instance, stamp });
        latest
            .chain(
                self.departures
                    .iter()
                    .copied()
                    .filter(|_| !mutated!("forget-departures")),
            )
            .filter(|departure| write_set.values().all(|instance| *instance != departure.instance))
            .take(DEPARTURES_MAX)
            .collect()
    }

    pub(crate) fn report(&self) -> ReplicaReport {
        ReplicaReport {
            instance: self.instance,
            size_bytes: self.size_bytes,
            complete: self.complete,
            fence: self.fence,
            active: self.active,
            write_set: self.write_set.clone(),
            joined: self.joined,
            progress: None,
        }
    }
}

/// Decodes the metadata that a replica gave to [`crate::Disk::save`], for an inventory.
pub fn describe(metadata: &[u8]) -> Result<ReplicaReport, WireError> {
    wire::decode::<Metadata>(metadata).map(|metadata| metadata.report())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_1_is_unchanged() {
        let stored =
            b"\x01\x02\x03\x80\x20\x01\x05\x04\x01\x01a\x03\x06\x04boot\x01\x07\x01\x01\x02\x04\x08\x0a\x04\x09\x01\x0b\x03\x02";
        let metadata = Metadata {
            origin: 2,
            instance: 3,
            size_bytes: 4096,
            complete: true,
            fence: 5,
            active: 4,
            write_set: [("a".to_owned(), 3)].into(),
            joined: 6,
            boot_id: "boot".to_owned(),
            holds: Some(7),
            missed: [65].into_iter().collect(),
            missed_since: (4, 8),
            round: 10,
            confirmed: (4, 9),
            departures: vec![Departure {
                instance: 11,
                stamp: (3, 2),
            }],
        };
        assert_eq!(wire::encode(&metadata), stored);
        assert_eq!(wire::decode(stored), Ok(metadata));
        assert_eq!(describe(b"\x02"), Err(WireError::Version(2)));
    }
}

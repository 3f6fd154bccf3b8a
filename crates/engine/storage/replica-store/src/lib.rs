//! A volume's replica and snapshots on a local disk. Every call blocks.
//!
//! ```text
//! VOLUME/label.json              its format version and the claim's name, for the inventory
//! VOLUME/replica/image           raw sparse image
//!                checksums       CRC-32C of each 4 KiB block; rebuilt if it is deleted
//!                metadata.{0,1}  format version, size and the protocol's state, twice
//!                bitmap          write-intent bitmap
//!                failure         ID of the boot in which an fsync failed
//!                layers/metadata.{0,1}  the manifest: the copy-on-write snapshots and the fallback, oldest first
//!                layers/N/       image, checksums and list of the extents that one of them has preserved
//! VOLUME/retired.N/              a deleted replica whose layers still need its image
//! VOLUME/snapshots/ID/           image, checksums and metadata of a snapshot that is a full copy
//! VOLUME/scratch/                views, unfinished copies and deletions; emptied when the volume is opened
//! .imports/ID/                   a snapshot that was restored from a backup
//! ```
//!
//! A replica or snapshot appears and disappears by a rename of its directory. Its files are then updated in place,
//! because replacing a file needs free space. The version in the metadata covers all files of its directory.
//! A replica has version 2 from its first layer on, because a release that wrote to it without them would falsify them.

/// Evaluates to true if a test has planted the named bug.
macro_rules! planted {
    ($name:literal) => {{
        #[cfg(test)]
        let is_planted = $crate::tests::faults::is_planted($name);
        #[cfg(not(test))]
        let is_planted = false;
        is_planted
    }};
}

mod account;
mod bitmap;
mod btrfs;
mod budget;
mod chain;
mod chains;
mod data_file;
mod error;
mod extent;
mod image;
mod label;
mod layer;
mod layout;
mod metadata;
mod os;
mod reader;
mod replica;
mod snapshot;
mod space;
mod spare;
mod store;
#[cfg(test)]
mod tests;
mod view;
mod volume;
mod writeback;

pub use account::{Account, Usage};
pub use error::Error;
pub use label::Label;
pub use reader::{Repairer, SnapshotReader};
pub use space::Space;
pub use store::{Entry, Store};
pub use volume::VolumeDisk;
pub use volume::flush::{FinishedSync, PendingSync};
pub use volume::incoming::IncomingSnapshot;

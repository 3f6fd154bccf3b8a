//! A volume's replica and snapshots on a local disk. Every call blocks.
//!
//! ```text
//! VOLUME/label.json              its format version and the claim's name, for the inventory
//! VOLUME/replica/image           raw sparse image
//!                checksums       CRC-32C of each 4 KiB block; rebuilt if it is deleted
//!                metadata.{0,1}  format version, size and the protocol's state, twice
//!                bitmap          write-intent bitmap
//!                failure         ID of the boot in which an fsync failed
//! VOLUME/snapshots/ID/           image, checksums and metadata of a finished snapshot
//! VOLUME/scratch/                unfinished copies and deletions; emptied when the volume is opened
//! .imports/ID/                   a snapshot that was restored from a backup
//! ```
//!
//! A replica or snapshot appears and disappears by a rename of its directory. Its files are then updated in place,
//! because replacing a file needs free space. The version in the metadata covers all files of its directory.

mod bitmap;
mod data_file;
mod error;
mod image;
mod label;
mod layout;
mod metadata;
mod os;
mod replica;
mod snapshot;
mod space;
mod store;
#[cfg(test)]
mod tests;
mod volume;

pub use error::Error;
pub use label::Label;
pub use space::Space;
pub use store::{Entry, Store};
pub use volume::VolumeDisk;

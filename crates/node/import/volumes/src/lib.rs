//! Adoption and transfer of local volumes in an import.
//!
//! [`survey`] places each `local` or `hostPath` PersistentVolume, and [`Volumes::decide`] writes that into the PV.
//! [`transfer`] and [`check`] work from the imported PVs alone, because the source's API may have stopped by then.
//!
//! A copy is made beside its destination, and renamed once it is verified. The kubelet never creates the directory of
//! an imported volume, so until then its pods wait.

mod api;
mod check;
mod copy;
mod flags;
mod machines;
mod member;
mod moving;
mod placement;
mod plan;
mod record;
mod survey;
mod takeover;
#[cfg(test)]
mod tests;
mod transfer;

pub use api::{CoreReader, Visitor};
pub use check::{check, needed_directories};
pub use flags::{PlacementFlags, TransferFlags};
pub use member::Member;
pub use moving::move_adopted;
pub use plan::{Volumes, prepare_export};
pub use survey::survey;
pub use transfer::{Outcome, Pass, Stage, take_over, transfer};

/// A receiver of progress messages, one line each.
pub type Progress<'a> = &'a (dyn Fn(&str) + Sync);

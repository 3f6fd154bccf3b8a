//! Recovery points of the whole cluster, and the kit that opens them.
//!
//! A [`Point`] is a restic snapshot in the repository of the setting `backup`. It has the cluster's state, and names the
//! snapshots of all claims and images. A [`Kit`] has everything that opens that [`Destination`].
//!
//! The leader's scheduler of volume backups calls [`RecoveryPoints`] at the start and the end of each round. A [`child`]
//! process does all work on the repository.

pub mod calls;
mod catalog;
pub mod child;
mod destination;
mod images;
mod kit;
mod point;
mod retention;
mod round;
mod service;
mod state;
mod writer;

pub use engenho_admin::api::PointSummary as Summary;
pub use engenho_restic::generated_passphrase;

pub use self::catalog::{Catalog, summary_of};
pub use self::destination::Destination;
pub use self::kit::{Kit, S3Access};
pub use self::point::{ClaimPart, Content, ImagePart, Point, Stored};
pub use self::service::{PointSetup, RecoveryPoints};

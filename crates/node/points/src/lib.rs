//! Recovery points of the whole cluster, and the kit that opens them.
//!
//! A [`Point`] is a restic snapshot in the repository of the setting `backup`. It has the cluster's state, and names the
//! snapshots of all claims and images. A [`Kit`] has everything that opens that [`Destination`].

pub mod calls;
mod catalog;
mod destination;
mod kit;
mod point;

pub use engenho_admin::api::PointSummary as Summary;

pub use self::catalog::Catalog;
pub use self::destination::Destination;
pub use self::kit::{Kit, S3Access};
pub use self::point::{ClaimPart, Content, ImagePart, Point, Stored};

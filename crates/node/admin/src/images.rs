//! The calls of `engenho image` and `engenho binary`.

use std::path::PathBuf;

use foundation::failure::Failure;
use revoada_core::Hash32;
use serde::{Deserialize, Serialize};

use crate::{Reach, Route, call};

/// The route of [`Client::image_work`](crate::Client::image_work). Its response is a stream.
pub const WORK: Route = Route::post("/v1/images", Reach::Member);

/// Lists the images on the member's host.
#[derive(Serialize, Deserialize)]
pub struct ListImages;

call!(ListImages => Vec<ImageRow>, Route::get("/v1/images", Reach::Member));

/// Returns the members that have the named image.
#[derive(Serialize, Deserialize)]
pub struct FindImagePeers(pub String);

call!(FindImagePeers => ImagePeers, Route::post("/v1/images/peers", Reach::Cluster));

/// Fails if the member has the last copy of the named image, and a workload needs it.
#[derive(Serialize, Deserialize)]
pub struct CheckImageRemoval(pub String);

call!(CheckImageRemoval => (), Route::post("/v1/images/removal", Reach::Member));

/// Lists the binaries that the reachable members run.
#[derive(Serialize, Deserialize)]
pub struct ListBinaries;

call!(ListBinaries => Vec<BinaryRow>, Route::get("/v1/binaries", Reach::Cluster));

/// An image on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageRow {
    /// Digest of the image configuration.
    pub id: String,
    /// References by tag.
    pub tags: Vec<String>,
    /// References by digest.
    pub digests: Vec<String>,
    /// Size in bytes, as the runtime reports it.
    pub bytes: u64,
    /// True if the image is exempt from garbage collection.
    pub pinned: bool,
}

/// The members that have an image, and this member's image transfer statistics since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImagePeers {
    /// The image's manifests, configuration and layers. Empty if no member has the image.
    pub blobs: Vec<BlobPeers>,
    /// Bytes of layers received from other members.
    pub bytes_from_peers: u64,
    /// Bytes of layers received from registries.
    pub bytes_from_registries: u64,
    /// Bytes of layers that were already present.
    pub bytes_local: u64,
    /// Bytes sent to other members.
    pub bytes_sent: u64,
    /// Number of times that received content did not match its digest.
    pub verification_failures: u64,
    /// Names of the members that sent such content.
    pub distrusted: Vec<String>,
}

/// The members that have one blob of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobPeers {
    /// Digest of the blob.
    pub digest: String,
    /// Size of the blob.
    pub bytes: u64,
    /// Number of bytes that each member has, by member name.
    pub members: std::collections::BTreeMap<String, u64>,
}

/// An image operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum ImageRequest {
    /// Import all images from an archive or OCI layout on this host.
    Import(PathBuf),
    /// Import the only image of an archive or OCI layout, and give it a name.
    ImportAs(PathBuf, String),
    /// Pull an image.
    Pull(String),
    /// Remove an image, by name or ID.
    Remove(String),
    /// Fetch the engenho binary with this BLAKE3 hash from a member that runs it. The result is its local path.
    Binary(Hash32),
}

/// The binary that a member runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryRow {
    /// Name of the member.
    pub member: String,
    /// Version, such as `0.1.0`.
    pub version: String,
    /// Platform, such as `linux/amd64`.
    pub platform: String,
    /// Size of the file.
    pub bytes: u64,
    /// BLAKE3 hash of the file.
    pub hash: Hash32,
}

/// A progress event of an image operation. The last event is `Done` or `Failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ImageEvent {
    /// The operation is in progress.
    Progress {
        /// Total bytes to transfer; 0 while unknown.
        bytes: u64,
        /// Bytes transferred so far.
        bytes_done: u64,
    },
    /// Success, with the names of the affected images, or their IDs if they have no name.
    Done(Vec<String>),
    /// The operation failed.
    Failed(Failure),
}

/// An [`ImageEvent`] or a warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ImageUpdate {
    /// Encoded as a progress event with a further field, which older clients ignore.
    Warning {
        /// The warning.
        progress: ImageWarning,
    },
    /// Any other event.
    Event(ImageEvent),
}

/// A warning about an image operation that succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageWarning {
    bytes: u64,
    bytes_done: u64,
    /// The text.
    pub warning: String,
}

impl ImageUpdate {
    /// Creates a warning.
    pub fn warning(warning: String) -> Self {
        Self::Warning {
            progress: ImageWarning {
                bytes: 0,
                bytes_done: 0,
                warning,
            },
        }
    }

    /// Returns the event that a client without warnings sees.
    pub fn into_event(self) -> ImageEvent {
        match self {
            Self::Warning {
                progress: ImageWarning { bytes, bytes_done, .. },
            } => ImageEvent::Progress { bytes, bytes_done },
            Self::Event(event) => event,
        }
    }
}

//! The Node annotation with a node's free space, and the key and address of its data path.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

/// Maximum length of the annotation. Parts of it are copied into records.
const BYTES_MAX: usize = 2048;

/// A node's offer of storage. A node without one gets no replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeStorage {
    /// Size of the file system that holds the images, without snapshots and the kubelet's eviction threshold.
    pub capacity_bytes: u64,
    /// Space on it for new replicas, with that of unused container images. Zero if writes to volumes fail.
    pub free_bytes: u64,
    /// Public key of the data path. Needed once a Volume [concerns](crate::Volume::concerns) the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Address of the data path. Needed together with the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Reason that the node cannot take volumes, such as a missing `/dev/fuse`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl NodeStorage {
    /// Key of the annotation. Its value is this type as JSON.
    pub const ANNOTATION: &str = "storage.engenho.io/node";

    /// Reads a Node's annotation. Returns `None` if it is missing or invalid.
    pub fn of(node: &Node) -> Option<Self> {
        let text = node.metadata.annotations.as_ref()?.get(Self::ANNOTATION);
        serde_json::from_str(text.filter(|text| text.len() <= BYTES_MAX)?).ok()
    }

    /// Returns whether the node may take a snapshot of a volume. Images are sparse, so a copy may fit although the
    /// volume's size does not.
    pub fn has_room_for_snapshot(&self, volume_bytes: u64) -> bool {
        self.free_bytes >= volume_bytes.min(self.capacity_bytes / 10)
    }

    /// Returns whether `self` differs enough from the published value to be written. Sizes must change by a tenth and
    /// by 64 MiB, so that an idle cluster writes nothing.
    pub fn supersedes(&self, published: &Self) -> bool {
        let differs = |now: u64, before: u64| now.abs_diff(before) > (before / 10).max(64 << 20);
        differs(self.free_bytes, published.free_bytes)
            || (self.free_bytes == 0) != (published.free_bytes == 0)
            || differs(self.capacity_bytes, published.capacity_bytes)
            || (&self.key, self.address, &self.problem) != (&published.key, published.address, &published.problem)
    }
}

//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `NodeServices`")]
pub use crate::api::NodeServices as Node;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletReport`")]
pub type AgentReport = crate::announce::KubeletReport;

#[deprecated(since = "0.2.0", note = "renamed to `LaggingMembers`")]
pub type Behind = crate::rotation::LaggingMembers;

#[deprecated(since = "0.2.0", note = "renamed to `ResponseEncoder`")]
pub type Coding = crate::api::ResponseEncoder;

#[deprecated(since = "0.2.0", note = "renamed to `EtcdProxy`")]
pub type Entrance = crate::etcd::EtcdProxy;

#[deprecated(since = "0.2.0", note = "renamed to `NodeAnnouncement`")]
pub type Extra = crate::announce::NodeAnnouncement;

#[deprecated(since = "0.2.0", note = "renamed to `ApiRouter`")]
pub type Gate = crate::api::ApiRouter;

#[deprecated(since = "0.2.0", note = "renamed to `LocalApi`")]
pub type Local = crate::api::LocalApi;

#[deprecated(since = "0.2.0", note = "renamed to `OwnAddresses`")]
pub type Own = crate::announce::OwnAddresses;

#[deprecated(since = "0.2.0", note = "renamed to `ApiServerConfig`")]
pub type Shared = crate::api::ApiServerConfig;

#[deprecated(since = "0.2.0", note = "renamed to `keys`")]
pub mod material {
    pub use crate::keys::*;

    #[deprecated(since = "0.2.0", note = "renamed to `ClusterInfo`")]
    pub type Info = crate::keys::ClusterInfo;

    #[deprecated(since = "0.2.0", note = "renamed to `ClusterKeys`")]
    pub type Material = crate::keys::ClusterKeys;

    #[deprecated(since = "0.2.0", note = "renamed to `LoadedKeys`")]
    pub type Opened = crate::keys::LoadedKeys;

    #[deprecated(since = "0.2.0", note = "renamed to `RotationInfo`")]
    pub type Rotated = crate::keys::RotationInfo;

    #[deprecated(since = "0.2.0", note = "renamed to `KeyStore`")]
    pub type Vault = crate::keys::KeyStore;
}

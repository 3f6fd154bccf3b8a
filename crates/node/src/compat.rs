//! Deprecated aliases of renamed public items, and of modules that moved to other crates.

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::addresses`")]
pub mod addresses {
    pub use engenho_host::addresses::*;

    #[deprecated(since = "0.2.0", note = "renamed to `MemberAddresses`")]
    pub type Found = engenho_host::addresses::MemberAddresses;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_admin`")]
pub mod admin {
    pub use engenho_admin::*;

    pub mod api {
        pub use engenho_admin::api::*;

        #[deprecated(since = "0.2.0", note = "renamed to `ImageEvent`")]
        pub type ImageNews = engenho_admin::api::ImageEvent;
    }
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_pods`")]
pub mod agent {
    pub use engenho_pods::*;

    pub use engenho_host::paths::Paths;

    #[deprecated(since = "0.2.0", note = "renamed to `KubeletSlot`")]
    pub type AgentHere = engenho_pods::KubeletSlot;
    #[deprecated(since = "0.2.0", note = "renamed to `KubeletDeps`")]
    pub type NodeParts = engenho_pods::KubeletDeps;
    #[deprecated(since = "0.2.0", note = "renamed to `EgressDialer`")]
    pub type Ways = engenho_pods::EgressDialer;
    #[deprecated(since = "0.2.0", note = "renamed to `dns`")]
    pub mod names {
        pub use engenho_pods::dns::*;
    }
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_images`")]
pub mod content {
    pub use engenho_images::*;

    #[deprecated(since = "0.2.0", note = "renamed to `ImageService`")]
    pub type Content = engenho_images::ImageService;
    #[deprecated(since = "0.2.0", note = "renamed to `ImageStore`")]
    pub type Open = engenho_images::ImageStore;
    #[deprecated(since = "0.2.0", note = "renamed to `ImageThreads`")]
    pub type Threads = engenho_images::ImageThreads;
    #[deprecated(since = "0.2.0", note = "renamed to `admin`")]
    pub mod requests {
        pub use engenho_images::admin::*;
    }
    #[deprecated(since = "0.2.0", note = "renamed to `watch_encoding`")]
    pub mod watches {
        pub use engenho_images::watch_encoding::*;
    }
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::data_dir`")]
pub mod data_dir {
    pub use engenho_host::data_dir::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_host::identity`")]
pub mod identity {
    pub use engenho_host::identity::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_apiconfig::file`")]
pub mod kubeconfig {
    pub use engenho_apiconfig::file::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_backup`")]
pub mod snapshot {
    pub use engenho_backup::*;

    #[deprecated(since = "0.2.0", note = "renamed to `SnapshotFile`")]
    pub type Saved = engenho_backup::SnapshotFile;
}

#[deprecated(since = "0.2.0", note = "renamed to `engenho_upgrade`")]
pub mod upgrade {
    pub use engenho_upgrade::*;

    pub use engenho_admin::api::UpgradeStatus;
}

#[deprecated(since = "0.2.0", note = "renamed to `ipnet::IpNet`")]
pub type Cidr = ipnet::IpNet;

#[deprecated(since = "0.2.0", note = "renamed to `EffectiveConfig`")]
pub type Effective = crate::cli::EffectiveConfig;

#[deprecated(since = "0.2.0", note = "renamed to `ExitReason`")]
pub type Ended = crate::run::ExitReason;

#[deprecated(since = "0.2.0", note = "renamed to `ConfigKey`")]
pub type Key = crate::cli::ConfigKey;

#[deprecated(since = "0.2.0", note = "renamed to `ConfigSource`")]
pub type Source = crate::run::reload::ConfigSource;

#[deprecated(since = "0.2.0", note = "renamed to `ParseError`")]
pub type Stop = crate::cli::ParseError;

#[deprecated(since = "0.2.0", note = "renamed to `ReplicaCount`")]
pub use crate::cli::values::ReplicaCount as Wanted;

//! Flags about what a member keeps and shares: images, and the store as etcd.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engenho_engine::content::{Registries, read_registries};
use engenho_engine::etcd::EtcdOptions;
use engenho_engine::quantity::Quantity;
use engenho_images::{ContentConfig, Sharing};
use engenho_member::material::Protection;

use super::node_flags::component_config;
use super::values::{self, AddressOrOff, Seconds};
use crate::output::CommandError;
use crate::run::config::EtcdConfig;

fn size(text: &str) -> Result<u64, String> {
    let bytes = Quantity::parse(text)
        .ok()
        .and_then(|size| u64::try_from(size.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or_else(|| "give a size of at least 1Mi, as 500Mi or 20Gi".to_owned())
}

/// Other built-in resources are refused: authorizers and controllers read some of them straight from the store.
fn encrypted_resource(text: &str) -> Result<String, String> {
    let name = text.trim();
    let is_custom = name.split_once('.').is_some_and(|(_, group)| {
        group.contains('.')
            && values::is_subdomain(name)
            && engenho_engine::catalog::Catalog::builtin().group(group).is_none()
    });
    match is_custom || ["secrets", "configmaps"].contains(&name) {
        true => Ok(name.to_owned()),
        false => Err(
            "want configmaps, or the name of a CustomResourceDefinition, as certificates.cert-manager.io".to_owned(),
        ),
    }
}

/// Reads the file of `--registries`.
pub fn registries(path: Option<&Path>) -> Result<Registries, CommandError> {
    let help =
        "give `HOST: {mirrors, plainHttp, caFile, skipVerify, credentials}` with --registries: see docs/IMAGES.md";
    component_config(path, "registry", help, read_registries).map(Arc::unwrap_or_clone)
}

/// Images.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Images")]
pub struct ContentFlags {
    /// Address at which members share images (UDP), or `off` [default: that of --mesh with port 7444, or any if that is taken]
    #[arg(long, value_name = "ADDR:PORT")]
    pub content: Option<AddressOrOff>,

    /// Mirrors, authorities and credentials of registries, in YAML; k3s's registries.yaml works too [default: HTTPS, what this machine trusts]
    #[arg(long, value_name = "FILE")]
    pub registries: Option<PathBuf>,

    /// Most that images may take of the disk, as 20Gi; those that were not used for longest go [default: no limit of their own]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub image_quota: Option<u64>,

    /// Image that is never removed to make room; repeatable
    #[arg(long, value_name = "REF", value_delimiter = ',')]
    pub pin_image: Vec<engenho_engine::content::Reference>,
}

impl ContentFlags {
    /// The settings.
    pub fn into_config(self) -> Result<ContentConfig, CommandError> {
        let registries = registries(self.registries.as_deref())?;
        Ok(ContentConfig {
            sharing: self
                .content
                .map_or(Sharing::Usual, |given| given.0.map_or(Sharing::Off, Sharing::At)),
            registries,
            quota_bytes: self.image_quota,
            pinned: self.pin_image.iter().map(ToString::to_string).collect(),
        })
    }
}

/// The store, and its service as etcd.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Store")]
pub struct StoreFlags {
    /// Serve etcd's API v3 here (TCP) besides DATA_DIR/etcd.sock; clients show the certificate in DATA_DIR/etcd
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address)]
    pub etcd: Option<SocketAddr>,

    /// Serve it without TLS to everybody on this machine; only at a loopback address
    #[arg(long)]
    pub etcd_insecure: bool,

    /// Let clients of etcd change this cluster's Kubernetes objects below /registry/; give all members the same
    #[arg(long)]
    pub etcd_registry_writes: bool,

    /// Size of the store with its history from which on clients of etcd can only read and delete; give all members the same
    #[arg(long, value_name = "SIZE", value_parser = size, default_value = "8Gi")]
    pub etcd_quota: u64,

    /// Size of the store above which users of the Kubernetes API can only read, shrink and delete objects; give all members
    /// the same [default: an eighth of the memory of the smallest replica]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub store_quota: Option<u64>,

    /// Let the leader answer reads for 150 ms after a majority confirmed it, without asking again; reads may be stale if
    /// its machine is suspended or its clock stands still
    #[arg(long)]
    pub lease_reads: bool,

    /// Shortest Raft election timeout; it grows by itself on slow disks and networks. A dead leader is replaced after three to
    /// four times this; give all members the same
    #[arg(long, value_name = "MS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(300..=10_000))]
    pub election_timeout_ms: u64,

    /// How long old revisions can be read and watched from; give all members the same
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub store_retention: Seconds,

    /// Wrap the cluster's keys on this member's disk with file:PATH, credential:NAME (systemd) or kms:SOCKET (KMS v2 plugin);
    /// `none` stores them in clear [default: as they are stored now]
    #[arg(long, value_name = "PROVIDER")]
    pub key_provider: Option<Protection>,

    /// Resources to encrypt at rest besides Secrets: configmaps, or a custom resource as PLURAL.GROUP; give all members the same
    #[arg(long, value_name = "RESOURCE", value_delimiter = ',', value_parser = encrypted_resource)]
    pub encrypt_resources: Vec<String>,
}

impl StoreFlags {
    /// Settings of the service.
    pub fn etcd(&self) -> Result<EtcdConfig, CommandError> {
        if self.etcd_insecure && !self.etcd.is_some_and(|address| address.ip().is_loopback()) {
            return Err(CommandError::usage(
                "--etcd-insecure opens the whole store to whoever can connect, and is only for a loopback address",
                "give --etcd 127.0.0.1:2379 with it, or leave it out",
            ));
        }
        Ok(EtcdConfig {
            address: self.etcd,
            insecure: self.etcd_insecure,
            options: EtcdOptions {
                registry_writes: self.etcd_registry_writes,
                quota_bytes: self.etcd_quota,
                ..EtcdOptions::default()
            },
        })
    }

    /// How long old revisions are kept.
    pub fn retention(&self) -> Duration {
        Duration::from_secs(self.store_retention.0.max(1))
    }
}

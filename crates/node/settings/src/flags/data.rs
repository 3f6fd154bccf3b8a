//! Member flags for images, the store and the etcd API.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use engenho_apimachinery::quantity::Quantity;
use engenho_catalog::{Catalog, KubernetesVersion};
use engenho_cli::component::component_config;
use engenho_cli::output::CommandError;
use engenho_cli::values::{self, AddressOrOff, Seconds};
use engenho_content::{Registries, read_registries};
use engenho_etcd::EtcdOptions;
use engenho_images::{ContentConfig, Sharing};
use engenho_member::keys::Protection;

use crate::config::EtcdConfig;

pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = Quantity::parse(text)
        .ok()
        .and_then(|size| u64::try_from(size.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or_else(|| "expected a size of at least 1Mi, such as 500Mi or 20Gi".to_owned())
}

fn duration_or_off(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::ZERO),
        _ => text
            .parse()
            .map(|Seconds(seconds)| Duration::from_secs(seconds))
            .map_err(|error| format!("{error}, or off")),
    }
}

/// Parses a value of `--encrypt-resources`. Other built-in resources are rejected, because authorizers and controllers
/// read some of them directly from the store.
fn encrypted_resource(text: &str) -> Result<String, String> {
    let name = text.trim();
    let is_custom = name.split_once('.').is_some_and(|(_, group)| {
        group.contains('.')
            && values::is_subdomain(name)
            && KubernetesVersion::SERVED
                .iter()
                .all(|version| Catalog::for_version(*version).group(group).is_none())
    });
    match is_custom || ["secrets", "configmaps"].contains(&name) {
        true => Ok(name.to_owned()),
        false => Err(
            "expected configmaps or a CustomResourceDefinition name, such as certificates.cert-manager.io".to_owned(),
        ),
    }
}

/// Reads the file of `--registries`.
pub fn registries(path: Option<&Path>) -> Result<Registries, CommandError> {
    let expected =
        "entries of the form `HOST: {mirrors, plainHttp, caFile, skipVerify, credentials}` (see docs/IMAGES.md)";
    component_config(path, "--registries", expected, read_registries).map(Arc::unwrap_or_clone)
}

/// Image flags.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Images")]
pub struct ImageFlags {
    /// Listen address for sharing images between members (UDP), or `off` [default: the --mesh address with port 7444,
    /// or a random port if that is in use]
    #[arg(long, value_name = "ADDR:PORT")]
    pub content: Option<AddressOrOff>,

    /// Registry mirrors, CAs and credentials in YAML; also accepts k3s's registries.yaml [default: HTTPS with the
    /// system's CAs]
    #[arg(long, value_name = "FILE")]
    pub registries: Option<PathBuf>,

    /// Maximum disk usage of images, such as 20Gi; the least recently used are removed first [default: no quota]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub image_quota: Option<u64>,

    /// Image to exclude from garbage collection; repeatable
    #[arg(long, value_name = "REF", value_delimiter = ',')]
    pub pin_image: Vec<engenho_content::Reference>,
}

impl ImageFlags {
    /// Returns the image store's configuration.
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

/// Flags of the store and its etcd API.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Store")]
pub struct StoreFlags {
    /// Listen address of the etcd v3 API (TCP), in addition to DATA_DIR/etcd.sock; clients use the certificate in
    /// DATA_DIR/etcd
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address)]
    pub etcd: Option<SocketAddr>,

    /// Serve --etcd without TLS or authentication; requires a loopback address
    #[arg(long)]
    pub etcd_insecure: bool,

    /// Allow etcd clients to modify this cluster's Kubernetes objects under /registry/ [must match on all members]
    #[arg(long)]
    pub etcd_registry_writes: bool,

    /// Store size, including history, at which etcd clients can only read and delete [must match on all members]
    #[arg(long, value_name = "SIZE", value_parser = size, default_value = "8Gi")]
    pub etcd_quota: u64,

    /// Store size above which Kubernetes API clients can only read, shrink and delete objects, except in small namespaces [must match on all members]
    /// [default: 1/8 of the RAM of the smallest voter or standby]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub store_quota: Option<u64>,

    /// Serve reads on the leader from a 150 ms lease, without a quorum round trip; reads can be stale if its machine is
    /// suspended or its clock stops
    #[arg(long)]
    pub lease_reads: bool,

    /// Minimum Raft election timeout in milliseconds (300 to 10000), raised automatically on slow disks and networks;
    /// replacing a crashed leader takes little more than this, and an unresponsive one 3 to 4 times as long [must match
    /// on all members]
    #[arg(long, value_name = "MS", default_value_t = 300, value_parser = clap::value_parser!(u64).range(300..=10_000))]
    pub election_timeout_ms: u64,

    /// Time before old revisions are compacted and can no longer be read or watched [must match on all members]
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub store_retention: Seconds,

    /// Time for which `engenho history` and `engenho restore --at` can look back, or `off` [must match on all members]
    #[arg(long, value_name = "DURATION", value_parser = duration_or_off, default_value = "7d")]
    pub history_retention: Duration,

    /// Maximum size of the history of changes on each replica's disk
    #[arg(long, value_name = "SIZE", value_parser = size, default_value = "256Mi")]
    pub history_quota: u64,

    /// Provider that encrypts the cluster's keys on this member's disk: file:PATH, credential:NAME (systemd),
    /// kms:SOCKET (KMS v2 plugin), or `none` for plaintext [default: the last one used, at first `none`]
    #[arg(long, value_name = "PROVIDER")]
    pub key_provider: Option<Protection>,

    /// Resource to encrypt at rest in addition to Secrets: configmaps, or a custom resource as PLURAL.GROUP; repeatable
    /// [must match on all members]
    #[arg(long, value_name = "RESOURCE", value_delimiter = ',', value_parser = encrypted_resource)]
    pub encrypt_resources: Vec<String>,
}

impl StoreFlags {
    /// Returns the configuration of the etcd API.
    pub fn etcd(&self) -> Result<EtcdConfig, CommandError> {
        if self.etcd_insecure && !self.etcd.is_some_and(|address| address.ip().is_loopback()) {
            return Err(CommandError::usage(
                "--etcd-insecure requires a loopback --etcd address, because it gives every client full access to the store",
                "add --etcd 127.0.0.1:2379, or remove --etcd-insecure",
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

    pub(super) fn history(&self) -> engenho_history::Limits {
        engenho_history::Limits {
            retention: self.history_retention,
            quota_bytes: self.history_quota,
        }
    }

    /// Returns the retention period of old revisions.
    pub fn retention(&self) -> Duration {
        Duration::from_secs(self.store_retention.0.max(1))
    }
}

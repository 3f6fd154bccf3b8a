//! Storage of an add-on in the cluster: a Secret in kube-system with the manifest and the inventory of its applied
//! objects.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use anyhow::{Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ApiResource, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Label and finalizer of add-on Secrets.
pub const LABEL: &str = "engenho.io/addon";
pub const FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum compressed size of a manifest. It leaves room for the inventory within a Secret's 1 MiB.
const COMPRESSED_BYTES_MAX: usize = 800 << 10;

const FILE: &str = "engenho.io/file";
const HASH: &str = "engenho.io/hash";
const APPLIED: &str = "engenho.io/applied-hash";
const ERROR: &str = "engenho.io/error";

/// An applied object in the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub resource: ApiResource,
    pub namespace: Option<String>,
    pub name: String,
    pub uid: String,
}

pub struct Addon(Secret);

pub fn hash(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// Returns whether a file of this name is an add-on.
pub fn is_manifest(name: &str) -> bool {
    let has_extension = [".yaml", ".yml", ".json"]
        .iter()
        .any(|extension| name.ends_with(extension));
    has_extension && !name.starts_with('.') && !name.contains('/')
}

/// Returns the add-ons by file name.
pub async fn list(secrets: &Api<Secret>) -> Result<BTreeMap<String, Addon>> {
    let all = secrets
        .list(&ListParams::default().labels(LABEL))
        .await?
        .into_iter()
        .map(Addon);
    let named = all.filter_map(|addon| {
        Some((
            addon.annotation(FILE).filter(|name| is_manifest(name))?.to_owned(),
            addon,
        ))
    });
    Ok(named.collect())
}

/// Stores a file, unless its add-on has changed since `current` was read.
pub async fn upload(secrets: &Api<Secret>, name: &str, content: &[u8], current: Option<&Addon>) -> Result<()> {
    let compressed = compress(content)?;
    ensure!(
        compressed.0.len() <= COMPRESSED_BYTES_MAX,
        "the file is larger than 800 KiB after gzip compression: split it"
    );
    let mut change =
        json!({"metadata": {"annotations": {FILE: name, HASH: hash(content)}}, "data": {"content": compressed}});
    if let Some(current) = current {
        ensure!(
            !current.is_removed(),
            "the objects of a removed file with the same name are still being pruned"
        );
        return current.patch(secrets, change).await;
    }
    change["metadata"]["name"] = json!(format!("engenho-addon-{}", &hash(name.as_bytes())[..16]));
    change["metadata"]["labels"] = json!({LABEL: "true"});
    change["metadata"]["finalizers"] = json!([LABEL]);
    secrets
        .create(
            &PostParams::default(),
            &serde_json::from_slice(&serde_json::to_vec(&change)?)?,
        )
        .await?;
    Ok(())
}

fn compress(content: &[u8]) -> Result<ByteString> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(content)?;
    Ok(ByteString(encoder.finish()?))
}

impl Addon {
    fn annotation(&self, key: &str) -> Option<&str> {
        self.0.annotations().get(key).map(String::as_str)
    }

    fn data(&self, key: &str) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        if let Some(compressed) = self.0.data.as_ref().and_then(|data| data.get(key)) {
            flate2::read::GzDecoder::new(&compressed.0[..])
                .take(FILE_BYTES_MAX)
                .read_to_end(&mut content)?;
        }
        Ok(content)
    }

    pub fn is_removed(&self) -> bool {
        self.0.metadata.deletion_timestamp.is_some()
    }

    /// Returns the hash of the file, unless it was removed.
    pub fn hash(&self) -> Option<&str> {
        self.annotation(HASH).filter(|_| !self.is_removed())
    }

    pub fn is_applied(&self) -> bool {
        !self.is_removed() && self.annotation(APPLIED) == self.hash()
    }

    /// Returns the error of the leader's last apply or prune.
    pub fn error(&self) -> Option<&str> {
        self.annotation(ERROR)
    }

    /// Returns the manifest, after verifying its hash.
    pub fn content(&self) -> Result<Vec<u8>> {
        let content = self.data("content")?;
        ensure!(
            self.annotation(HASH) == Some(&hash(&content)),
            "the Secret {} does not match its hash",
            self.0.name_any()
        );
        Ok(content)
    }

    pub fn inventory(&self) -> Result<Vec<Entry>> {
        let raw = self.data("inventory")?;
        Ok(if raw.is_empty() {
            Vec::new()
        } else {
            serde_json::from_slice(&raw)?
        })
    }

    /// Records the outcome of applying the version that was read. The inventory remains valid even if the file has
    /// changed since.
    pub async fn record(&self, secrets: &Api<Secret>, inventory: &[Entry], error: Option<String>) -> Result<()> {
        if error.is_some() && error.as_deref() == self.error() && inventory == self.inventory()? {
            return Ok(());
        }
        let applied = self.hash().filter(|_| error.is_none());
        let mut change = json!({"metadata": {"annotations": {APPLIED: applied, ERROR: error}},
            "data": {"inventory": compress(&serde_json::to_vec(inventory)?)?}});
        if self.is_removed() && error.is_none() {
            change["metadata"]["finalizers"] = Value::Null;
        }
        secrets
            .patch(&self.0.name_any(), &PatchParams::default(), &Patch::Merge(change))
            .await?;
        Ok(())
    }

    /// Marks the add-on as removed. The leader then prunes its objects.
    pub async fn remove(&self, secrets: &Api<Secret>) -> Result<()> {
        secrets.delete(&self.0.name_any(), &Default::default()).await?;
        Ok(())
    }

    async fn patch(&self, secrets: &Api<Secret>, mut change: Value) -> Result<()> {
        change["metadata"]["resourceVersion"] = json!(self.0.resource_version());
        secrets
            .patch(&self.0.name_any(), &PatchParams::default(), &Patch::Merge(change))
            .await?;
        Ok(())
    }
}

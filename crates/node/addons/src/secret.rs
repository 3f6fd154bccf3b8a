//! Storage of an add-on in the cluster: a Secret in kube-system with the manifest and the inventory of its applied
//! objects. One more Secret lists the objects that wait to be pruned.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use anyhow::{Result, ensure};
use engenho_client::typed::ObjectMeta;
use engenho_client::{Api, DeleteOptions, Kind, Patch, Selector};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::manifest::FILE_BYTES_MAX;
use crate::plan::{Entry, Pending};

/// Label and finalizer of add-on Secrets.
pub(crate) const LABEL: &str = "engenho.io/addon";
/// Maximum compressed size of a manifest. It leaves room for the inventory within a Secret's 1 MiB.
const COMPRESSED_BYTES_MAX: usize = 800 << 10;
/// Maximum stored size of all add-ons. Every replica lists them at each change.
const STORED_BYTES_MAX: usize = 32 << 20;
/// Name of the Secret with the objects that wait to be pruned. It names no file, so a member of an older version
/// ignores it, and prunes none of them.
const PRUNE_QUEUE: &str = "engenho-addons-pruning";

const FILE: &str = "engenho.io/file";
const HASH: &str = "engenho.io/hash";
const APPLIED: &str = "engenho.io/applied-hash";
const ERROR: &str = "engenho.io/error";

pub(crate) struct Addon(Secret);

pub(crate) fn hash(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// Returns whether a file with this path in the folder is an add-on.
pub(crate) fn is_manifest(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has_extension = [".yaml", ".yml", ".json"]
        .iter()
        .any(|extension| name.ends_with(extension));
    // This also keeps a path from a Secret inside the folder.
    has_extension && name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'))
}

/// Everything that the cluster stores about add-ons.
pub(crate) struct Stored {
    /// By file name.
    pub addons: BTreeMap<String, Addon>,
    pub queue: PruneQueue,
}

pub(crate) async fn list(secrets: &Api<Secret>) -> Result<Stored> {
    let (mut addons, mut queue) = (BTreeMap::new(), PruneQueue::default());
    for addon in secrets.list(&Selector::labels(LABEL)).await?.into_iter().map(Addon) {
        if addon.0.name_any() == PRUNE_QUEUE {
            // A damaged queue is replaced. Its objects stay.
            let stored = addon
                .data("pending")
                .ok()
                .and_then(|raw| serde_json::from_slice(&raw).ok());
            queue = PruneQueue {
                pending: stored.unwrap_or_default(),
                metadata: addon.0.metadata,
            };
        } else if let Some(name) = addon.annotation(FILE).filter(|name| is_manifest(name)) {
            addons.insert(name.to_owned(), addon);
        }
    }
    Ok(Stored { addons, queue })
}

/// The objects that wait to be pruned, as they are stored.
#[derive(Default)]
pub(crate) struct PruneQueue {
    pub pending: Vec<Pending>,
    /// The stored Secret's metadata, which an update must keep.
    metadata: ObjectMeta,
}

impl PruneQueue {
    /// Replaces the list, unless someone else has changed it since it was read.
    pub(crate) async fn save(&mut self, secrets: &Api<Secret>, pending: Vec<Pending>) -> Result<()> {
        if pending == self.pending {
            return Ok(());
        }
        let json = serde_json::to_vec(&pending)?;
        let compressed = compress(&json)?;
        // Adding objects must leave room for the deadlines and obstacles that they get later.
        let share = if pending.len() > self.pending.len() { 2 } else { 1 };
        ensure!(
            json.len() as u64 <= FILE_BYTES_MAX / share && compressed.0.len() <= (1_000 << 10) / share as usize,
            "too many objects wait to be pruned"
        );
        let mut secret = Secret {
            metadata: self.metadata.clone(),
            data: Some([("pending".to_owned(), compressed)].into()),
            ..Secret::default()
        };
        secret.metadata.name = Some(PRUNE_QUEUE.to_owned());
        secret.labels_mut().insert(LABEL.to_owned(), "true".to_owned());
        let written = match self.metadata.resource_version {
            Some(_) => secrets.replace(PRUNE_QUEUE, &secret).await?,
            None => secrets.create(&secret).await?,
        };
        *self = Self {
            pending,
            metadata: written.metadata,
        };
        Ok(())
    }
}

/// A file that is ready to be stored.
pub(crate) struct Upload {
    pub hash: String,
    compressed: ByteString,
}

impl Upload {
    pub(crate) fn new(content: &[u8]) -> Result<Self> {
        let compressed = compress(content)?;
        ensure!(
            compressed.0.len() <= COMPRESSED_BYTES_MAX,
            "the file is larger than 800 KiB after gzip compression: split it"
        );
        Ok(Self {
            hash: hash(content),
            compressed,
        })
    }

    /// Adds the file to the stored size of all add-ons, unless that would exceed the limit.
    pub(crate) fn reserve(&self, stored_bytes: &mut usize, current: Option<&Addon>) -> Result<()> {
        let growth = self
            .compressed
            .0
            .len()
            .saturating_sub(current.map_or(0, Addon::stored_bytes));
        ensure!(
            growth == 0 || *stored_bytes + growth <= STORED_BYTES_MAX,
            "all add-ons together would be larger than 32 MiB after gzip compression: apply some with kubectl instead"
        );
        *stored_bytes += growth;
        Ok(())
    }

    /// Stores the file, unless its add-on has changed since `current` was read.
    pub(crate) async fn store(&self, secrets: &Api<Secret>, name: &str, current: Option<&Addon>) -> Result<()> {
        let mut change =
            json!({"metadata": {"annotations": {FILE: name, HASH: self.hash}}, "data": {"content": self.compressed}});
        if let Some(current) = current {
            ensure!(
                !current.is_removed(),
                "the leader has not yet recorded the removal of a file with the same name"
            );
            return current.patch(secrets, change).await;
        }
        change["metadata"]["name"] = json!(format!("engenho-addon-{}", &hash(name.as_bytes())[..16]));
        change["metadata"]["labels"] = json!({LABEL: "true"});
        change["metadata"]["finalizers"] = json!([LABEL]);
        secrets
            .create(&Secret::from_exact_json(&serde_json::to_vec(&change)?)?)
            .await?;
        Ok(())
    }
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

    pub(crate) fn stored_bytes(&self) -> usize {
        self.0.data.iter().flatten().map(|(_, value)| value.0.len()).sum()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.0.metadata.deletion_timestamp.is_some()
    }

    /// Returns the hash of the file, unless it was removed.
    pub(crate) fn hash(&self) -> Option<&str> {
        self.annotation(HASH).filter(|_| !self.is_removed())
    }

    pub(crate) fn is_applied(&self) -> bool {
        !self.is_removed() && self.annotation(APPLIED) == self.hash()
    }

    /// Returns the error of the leader's last apply or prune.
    pub(crate) fn error(&self) -> Option<&str> {
        self.annotation(ERROR)
    }

    /// Returns the manifest, after verifying its hash.
    pub(crate) fn content(&self) -> Result<Vec<u8>> {
        let content = self.data("content")?;
        ensure!(
            self.annotation(HASH) == Some(&hash(&content)),
            "the Secret {} does not match its hash",
            self.0.name_any()
        );
        Ok(content)
    }

    pub(crate) fn inventory(&self) -> Result<Vec<Entry>> {
        let raw = self.data("inventory")?;
        Ok(if raw.is_empty() {
            Vec::new()
        } else {
            serde_json::from_slice(&raw)?
        })
    }

    /// Records the outcome of applying the version that was read. The inventory remains valid even if the file has
    /// changed since.
    pub(crate) async fn record(&self, secrets: &Api<Secret>, inventory: &[Entry], error: Option<String>) -> Result<()> {
        if error.is_some() && error.as_deref() == self.error() && self.inventory().is_ok_and(|old| old == inventory) {
            return Ok(());
        }
        let applied = self.hash().filter(|_| error.is_none());
        let mut change = json!({"metadata": {"annotations": {APPLIED: applied, ERROR: error}},
            "data": {"inventory": compress(&serde_json::to_vec(inventory)?)?}});
        if self.is_removed() && error.is_none() {
            change["metadata"]["finalizers"] = Value::Null;
        }
        secrets.patch(&self.0.name_any(), Patch::Merge(&change)).await?;
        Ok(())
    }

    /// Marks the add-on as removed. The leader then queues its objects for pruning.
    pub(crate) async fn remove(&self, secrets: &Api<Secret>) -> Result<()> {
        secrets.delete(&self.0.name_any(), &DeleteOptions::default()).await?;
        Ok(())
    }

    async fn patch(&self, secrets: &Api<Secret>, mut change: Value) -> Result<()> {
        change["metadata"]["resourceVersion"] = json!(self.0.resource_version());
        secrets.patch(&self.0.name_any(), Patch::Merge(&change)).await?;
        Ok(())
    }
}

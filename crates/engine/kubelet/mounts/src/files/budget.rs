//! The size limit that a pod's file volumes share. Each volume and each item can repeat a whole object, and the files
//! are in memory that no pod is charged for.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use engenho_client::Client;
use k8s_openapi::api::core::v1::Secret;

use super::atomic::{File, Payload};
use crate::{VolumeError, secret_references};

/// Maximum size of all file volumes of a pod.
const POD_BYTES_MAX: usize = 64 << 20;
/// Size that each component of a file's path counts: the page or block that a file or directory takes at least.
const ENTRY_BYTES: usize = 4096;

/// Name and resourceVersion of a Secret.
type Version = (Option<String>, Option<String>);

/// State that the file volumes of one pod share.
#[derive(Default)]
pub(crate) struct PodFiles {
    /// Size by volume name.
    used: parking_lot::Mutex<BTreeMap<String, usize>>,
    /// The resolved Secrets that a write is using.
    resolved: tokio::sync::Mutex<BTreeMap<Version, Weak<Secret>>>,
}

impl PodFiles {
    /// Builds a volume's files within the part of the limit that the pod's other volumes leave.
    pub(super) fn build(
        &self,
        volume: &str,
        fill: impl FnOnce(&mut Files) -> Result<(), VolumeError>,
    ) -> Result<Payload, VolumeError> {
        let mut used = self.used.lock();
        let before = used.remove(volume).unwrap_or_default();
        let room = POD_BYTES_MAX.saturating_sub(used.values().sum());
        let mut files = Files {
            payload: Payload::new(),
            left: Some(room),
        };
        let filled = fill(&mut files);
        // Failed work counts too, so that the limit also bounds the time. The volume then keeps its earlier files.
        let now = room - files.left.unwrap_or_default();
        used.insert(volume.to_owned(), if filled.is_ok() { now } else { now.max(before) });
        filled.map(|()| files.payload)
    }

    /// Resolves a Secret's references, once for all sources that name it at the same time.
    pub(super) async fn resolve(&self, client: &Client, secret: Arc<Secret>) -> Result<Arc<Secret>, VolumeError> {
        if !secret_references::has_references(&secret) {
            return Ok(secret);
        }
        let key = (secret.metadata.name.clone(), secret.metadata.resource_version.clone());
        let mut resolved = self.resolved.lock().await;
        resolved.retain(|_, secret| secret.strong_count() > 0);
        if let Some(secret) = resolved.get(&key).and_then(Weak::upgrade) {
            return Ok(secret);
        }
        let secret = secret_references::resolve_values(client, secret).await?;
        resolved.insert(key, Arc::downgrade(&secret));
        Ok(secret)
    }
}

/// The files of one volume while they are built.
pub(crate) struct Files {
    payload: Payload,
    /// `None` once a file did not fit.
    left: Option<usize>,
}

impl Files {
    /// Adds or replaces a file. A replaced file still counts.
    pub(super) fn insert(&mut self, path: &str, file: File) -> Result<(), String> {
        let bytes = file.data.len().next_multiple_of(ENTRY_BYTES) + path.split('/').count() * ENTRY_BYTES;
        self.left = self.left.and_then(|left| left.checked_sub(bytes));
        if self.is_full() {
            return Err(format!(
                "the pod's ConfigMap, Secret, downward API and projected volumes exceed {} MiB; \
                 project fewer keys, or use an image volume",
                POD_BYTES_MAX >> 20
            ));
        }
        self.payload.insert(path.to_owned(), file);
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.left.is_none()
    }
}

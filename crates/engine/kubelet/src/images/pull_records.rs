//! Image pull records: the credentials with which each cached image was pulled. No I/O.
//!
//! An intent is recorded before a pull with a pod's Secret, so that the image of an interrupted pull does not count as
//! preloaded. Field names are part of the file format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use engenho_cri::v1::{AuthConfig, Image};
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::credentials;
use super::name::{self, ImageName};

/// Maximum number of Secrets recorded for one image and repository.
const SECRETS_MAX: usize = 100;
/// The repository of an intent that covers all images.
const ANY_REPOSITORY: &str = "*";

/// One credential of an image pull secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PullSecret {
    /// `NAMESPACE/NAME/UID`.
    secret: String,
    hash: String,
}

impl PullSecret {
    /// Returns the credentials that a pod's Secrets have for an image.
    pub(crate) fn all(secrets: &[Arc<Secret>], named: &ImageName) -> Vec<Self> {
        let mut all = Vec::new();
        for secret in secrets {
            let metadata = &secret.metadata;
            let parts =
                [&metadata.namespace, &metadata.name, &metadata.uid].map(|part| part.as_deref().unwrap_or_default());
            for auth in credentials::lookup(vec![credentials::of_secret(secret)], &named.registry, &named.repository) {
                all.push(Self {
                    secret: parts.join("/"),
                    hash: hash(&auth),
                });
            }
        }
        all
    }

    pub(crate) fn provides(&self, auth: &AuthConfig) -> bool {
        self.hash == hash(auth)
    }
}

fn hash(auth: &AuthConfig) -> String {
    let fields = serde_json::json!([auth.username, auth.password, auth.identity_token, auth.registry_token]);
    data_encoding::HEXLOWER.encode(&Sha256::digest(fields.to_string()))
}

/// The pods that may use an image under one repository name.
#[derive(Default, Serialize, Deserialize)]
struct Access {
    /// True after a pull without credentials, or with the node's.
    all_pods: bool,
    secrets: Vec<PullSecret>,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    repositories: BTreeMap<String, Access>,
    /// True if the last pruning did not find the image.
    #[serde(skip)]
    is_stale: bool,
}

/// A pull whose result is not recorded.
#[derive(Default, Serialize, Deserialize)]
struct Intent {
    repository: String,
    /// IDs of the repository's images from before the pull.
    present: BTreeSet<String>,
    #[serde(skip)]
    running: Weak<()>,
    /// True if the last pruning found that the pull was interrupted.
    #[serde(skip)]
    is_stale: bool,
}

impl Intent {
    /// Returns true if the pull may have stored an image.
    fn covers(&self, image: &Image) -> bool {
        self.repository == ANY_REPOSITORY || (!self.present.contains(&image.id) && is_from(image, &self.repository))
    }
}

fn is_from(image: &Image, repository: &str) -> bool {
    let mut references = image.repo_tags.iter().chain(&image.repo_digests);
    references.any(|reference| name::parse(reference).is_ok_and(|named| named.qualified() == repository))
}

/// Identifies the intent of a running pull. Dropping it marks the pull as interrupted.
pub(super) struct RunningPull(Arc<()>);

/// All pull records and intents of the node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct PullRecords {
    /// By image ID.
    images: BTreeMap<String, Record>,
    intents: Vec<Intent>,
}

impl PullRecords {
    /// Returns the replacement of unreadable records, in which any image may be private.
    pub(crate) fn lost() -> Self {
        Self {
            images: BTreeMap::new(),
            intents: vec![Intent {
                repository: ANY_REPOSITORY.to_owned(),
                ..Intent::default()
            }],
        }
    }

    /// Records the intent to pull. `images` are the images on the node.
    pub(crate) fn begin(&mut self, repository: &str, images: &[Image]) -> RunningPull {
        let running = Arc::new(());
        let present = images.iter().filter(|image| is_from(image, repository));
        self.intents.push(Intent {
            repository: repository.to_owned(),
            present: present.map(|image| image.id.clone()).collect(),
            running: Arc::downgrade(&running),
            is_stale: false,
        });
        RunningPull(running)
    }

    /// Removes the intent of a pull that failed, or whose result is recorded.
    pub(crate) fn end(&mut self, pull: &RunningPull) {
        let running = Arc::downgrade(&pull.0);
        self.intents.retain(|intent| !intent.running.ptr_eq(&running));
    }

    /// Records a successful pull, and the pod's Secret if it used one.
    pub(crate) fn pulled(&mut self, id: &str, repository: &str, secret: Option<&PullSecret>) {
        let record = self.images.entry(id.to_owned()).or_default();
        record.is_stale = false;
        let access = record.repositories.entry(repository.to_owned()).or_default();
        access.all_pods |= secret.is_none();
        if access.all_pods {
            access.secrets.clear();
        } else if let Some(secret) = secret
            && !access.secrets.contains(secret)
        {
            access.secrets.insert(0, secret.clone());
            access.secrets.truncate(SECRETS_MAX);
        }
    }

    /// Returns true if the kubelet has recorded a pull of the image.
    pub(crate) fn knows(&self, id: &str) -> bool {
        self.images.contains_key(id)
    }

    /// Returns true if an image may have needed a pod's credentials.
    pub(crate) fn is_restricted(&self, image: &Image) -> bool {
        let record = self.images.get(&image.id);
        record.is_some_and(|record| record.repositories.values().any(|access| !access.all_pods))
            || self.intents.iter().any(|intent| intent.covers(image))
    }

    /// Returns true if a pod with these Secrets may use an image. A copied or rotated Secret is accepted and recorded.
    pub(crate) fn admit(&mut self, id: &str, repository: &str, secrets: &[PullSecret]) -> bool {
        let record = self.images.get_mut(id);
        let Some(access) = record.and_then(|record| record.repositories.get_mut(repository)) else {
            return false;
        };
        let found = secrets.iter().find(|own| {
            access
                .secrets
                .iter()
                .any(|known| known.hash == own.hash || known.secret == own.secret)
        });
        if let Some(secret) = found
            && access.secrets.len() < SECRETS_MAX
            && !access.secrets.contains(secret)
        {
            access.secrets.push(secret.clone());
        }
        access.all_pods || found.is_some()
    }

    /// Drops the records of removed images, and turns interrupted pulls into records without credentials. Both take
    /// two calls, because a pull may have ended since `images` was listed.
    pub(crate) fn prune(&mut self, images: &[Image]) {
        self.images.retain(|id, record| {
            let is_missing = !images.iter().any(|image| image.id == *id);
            let was_missing = std::mem::replace(&mut record.is_stale, is_missing);
            !(was_missing && is_missing)
        });
        for mut intent in std::mem::take(&mut self.intents) {
            if !intent.is_stale {
                intent.is_stale = intent.running.strong_count() == 0;
                self.intents.push(intent);
                continue;
            }
            for image in images.iter().filter(|image| intent.covers(image)) {
                let record = self.images.entry(image.id.clone()).or_default();
                record.repositories.entry(intent.repository.clone()).or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "r.example/app";

    fn image(id: &str) -> Image {
        Image {
            id: id.to_owned(),
            repo_tags: vec![format!("{APP}:{id}")],
            ..Image::default()
        }
    }

    fn secret(secret: &str, hash: &str) -> PullSecret {
        PullSecret {
            secret: secret.to_owned(),
            hash: hash.to_owned(),
        }
    }

    #[test]
    fn private_image_needs_the_same_secret_or_the_same_credentials() {
        let mut records = PullRecords::default();
        records.pulled("a", APP, Some(&secret("s", "1")));
        assert!(records.is_restricted(&image("a")) && !records.is_restricted(&image("b")));
        assert!(!records.admit("a", APP, &[]));
        assert!(!records.admit("a", APP, &[secret("other", "2")]));
        assert!(!records.admit("a", "r.example/other", &[secret("s", "1")]));
        assert!(records.admit("a", APP, &[secret("copy", "1")]));
        assert!(records.admit("a", APP, &[secret("copy", "rotated")]));
        records.pulled("a", APP, None);
        assert!(records.admit("a", APP, &[]) && !records.is_restricted(&image("a")));
    }

    #[test]
    fn interrupted_pull_restricts_only_new_images_until_they_are_removed() {
        let (mut records, images) = (PullRecords::default(), [image("old"), image("new")]);
        let failed = records.begin(APP, &[]);
        drop(records.begin(APP, &images[..1]));
        records.end(&failed);
        for _ in 0..3 {
            assert!(!records.is_restricted(&images[0]) && records.is_restricted(&images[1]));
            records.prune(&images);
        }
        records.prune(&[]);
        assert!(records.is_restricted(&images[1]));
        records.prune(&[]);
        assert!(records.images.is_empty() && records.intents.is_empty());
    }
}

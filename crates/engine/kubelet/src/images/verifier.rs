//! Credential verification for cached images: applies the policy to the pull records, and keeps them on disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_cri::{IMPORTED_ANNOTATION, Runtime, RuntimeError, v1};
use foundation::{file, input};
use parking_lot::Mutex;

use super::name::ImageName;
use super::pull_records::{PullRecords, PullSecret, RunningPull};
use super::verification::PullVerification;

/// Not upstream's `image_manager` directory, whose format differs.
const FILE: &str = "image_pulls.json";
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Decides whether a pod may use a cached image without pulling it.
pub(crate) struct Verifier {
    policy: PullVerification,
    path: PathBuf,
    records: Mutex<PullRecords>,
    /// The content last written. Held while writing, so that an older state never replaces a newer one.
    written: Mutex<Vec<u8>>,
}

impl Verifier {
    /// Reads the pull records in the kubelet's root directory.
    pub(crate) fn load(dir: &Path, policy: PullVerification) -> Arc<Self> {
        let path = dir.join(FILE);
        let records = match read(&path) {
            Ok(records) => records,
            Err(error) if error.kind() == io::ErrorKind::NotFound => PullRecords::default(),
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "failed to read image pull records; cached images will be verified again");
                PullRecords::lost()
            }
        };
        Arc::new(Self {
            policy,
            path,
            records: Mutex::new(records),
            written: Mutex::default(),
        })
    }

    /// Returns true if any pod may use an image under this name.
    pub(super) fn admits_all(&self, named: &ImageName, image: &v1::Image) -> bool {
        let is_imported = image
            .spec
            .as_ref()
            .is_some_and(|spec| spec.annotations.contains_key(IMPORTED_ANNOTATION));
        let mut records = self.records.lock();
        let is_preloaded = is_imported || !records.is_restricted(image);
        self.policy.exempts(&named.image, is_preloaded) || records.admit(&image.id, &named.qualified(), &[])
    }

    /// Returns true if the policy or a pull record says who may use an image.
    pub(super) fn decides(&self, named: &ImageName, id: &str) -> bool {
        self.policy.exempts(&named.image, false) || self.records.lock().knows(id)
    }

    /// Returns true if the image was pulled with one of a pod's Secrets.
    pub(super) async fn admits(self: &Arc<Self>, named: &ImageName, id: &str, secrets: &[PullSecret]) -> bool {
        let is_admitted = self.records.lock().admit(id, &named.qualified(), secrets);
        if is_admitted {
            self.save_or_log().await;
        }
        is_admitted
    }

    /// Forgets the images that are no longer on the node.
    pub(super) async fn prune(self: &Arc<Self>, images: &[v1::Image]) {
        self.records.lock().prune(images);
        self.save_or_log().await;
    }

    /// After a failure, the file still has the intents of the pulls that it lacks.
    async fn save_or_log(self: &Arc<Self>) {
        if let Err(error) = self.save().await {
            tracing::warn!(path = %self.path.display(), %error, "failed to write image pull records");
        }
    }

    async fn save(self: &Arc<Self>) -> io::Result<()> {
        let this = self.clone();
        tokio::task::spawn_blocking(move || this.write())
            .await
            .map_err(io::Error::other)?
    }

    fn write(&self) -> io::Result<()> {
        let mut written = self.written.lock();
        let content = serde_json::to_vec(&*self.records.lock())?;
        if content != *written {
            written.clear();
            file::replace(&self.path, &content, file::PRIVATE)?;
            *written = content;
        }
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<PullRecords> {
    let content = input::read(path, FILE_BYTES_MAX)?;
    Ok(serde_json::from_slice(&content)?)
}

/// Pulls an image and records the credentials that worked.
pub(super) struct RecordedPull {
    pub verifier: Arc<Verifier>,
    /// The repository, with its registry.
    pub repository: String,
    pub secrets: Vec<PullSecret>,
}

impl RecordedPull {
    /// Pulls with one credential, and returns the image reference. Cancel-safe.
    pub(crate) async fn attempt(
        &self,
        runtime: &Arc<dyn Runtime>,
        spec: &v1::ImageSpec,
        auth: Option<v1::AuthConfig>,
        sandbox: &v1::PodSandboxConfig,
    ) -> Result<String, RuntimeError> {
        let secret = auth
            .as_ref()
            .and_then(|auth| self.secrets.iter().find(|secret| secret.provides(auth)));
        let running = match secret {
            Some(_) => Some(self.begin(runtime, &spec.user_specified_image).await?),
            None => None,
        };
        let pulled = runtime.pull_image(spec.clone(), auth, Some(sandbox.clone())).await;
        if let Ok(reference) = &pulled {
            // Some runtimes return a repo digest instead of the ID. Without the ID, the intent stays.
            let stored = v1::ImageSpec {
                image: reference.clone(),
                ..spec.clone()
            };
            let Ok(Some(image)) = runtime.image_status(&stored).await else {
                return pulled;
            };
            self.verifier.records.lock().pulled(&image.id, &self.repository, secret);
        }
        if let Some(running) = &running {
            self.verifier.records.lock().end(running);
        }
        self.verifier.save_or_log().await;
        pulled
    }

    async fn begin(&self, runtime: &Arc<dyn Runtime>, image: &str) -> Result<RunningPull, RuntimeError> {
        let present = runtime.list_images().await?;
        let running = self.verifier.records.lock().begin(&self.repository, &present);
        if let Err(error) = self.verifier.save().await {
            self.verifier.records.lock().end(&running);
            return Err(RuntimeError::Failed(format!(
                "Failed to record image pull intent for container image {image:?}: {error}"
            )));
        }
        Ok(running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::name;

    #[tokio::test]
    async fn policy_applies_to_pull_records_after_a_restart() {
        let (dir, named) = (tempfile::tempdir().unwrap(), name::parse("r.example/app").unwrap());
        let secret: PullSecret = serde_json::from_str(r#"{"secret": "ns/s/1", "hash": "h"}"#).unwrap();
        let first = Verifier::load(dir.path(), PullVerification::default());
        first.records.lock().pulled("public", "r.example/app", None);
        first.records.lock().pulled("private", "r.example/app", Some(&secret));
        first.save().await.unwrap();
        let restarted = Verifier::load(dir.path(), PullVerification::default());
        assert!(restarted.admits(&named, "private", &[secret]).await);

        let mut images = ["public", "preloaded", "private", "private"].map(|id| v1::Image {
            id: id.to_owned(),
            ..v1::Image::default()
        });
        let imported = images[3].spec.get_or_insert_default();
        imported
            .annotations
            .insert(IMPORTED_ANNOTATION.to_owned(), String::new());
        let admitted = |policy| {
            let verifier = Verifier::load(dir.path(), policy);
            images.each_ref().map(|image| verifier.admits_all(&named, image))
        };
        assert_eq!(admitted(PullVerification::NeverVerify), [true; 4]);
        assert_eq!(admitted(PullVerification::default()), [true, true, false, true]);
        assert_eq!(admitted(PullVerification::AlwaysVerify), [true, false, false, false]);
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(admitted(PullVerification::default()), [false, false, false, true]);
    }
}

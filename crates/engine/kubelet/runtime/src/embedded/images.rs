//! CRI ImageService on top of the node's image store.

use std::time::Duration;

use engenho_content::{ContentError, Credentials, Image};
use engenho_cri::{IMPORTED_ANNOTATION, RuntimeError, v1};

use super::{Embedded, state};

/// Time for which an image is protected from kubelet image GC after a part of it was sent to another member. Kept
/// short, because pods are evicted if no image can be collected.
const SENT_STAYS: Duration = Duration::from_secs(30);

impl Embedded {
    pub(super) fn all_images(&self) -> Vec<v1::Image> {
        let images = &self.0.options.images;
        let sent = images.sent_within(SENT_STAYS);
        let listed = |image: &Image| v1::Image {
            // `pinned` is CRI's only way to exempt an image from garbage collection.
            pinned: image.pinned || sent.contains(&image.id),
            ..message(image)
        };
        images.list().iter().map(|image| listed(image)).collect()
    }

    pub(super) fn find_image(&self, image: &v1::ImageSpec) -> Option<v1::Image> {
        let stored = self.0.options.images.find(&image.image)?;
        let mut found = message(&stored);
        if stored.is_imported_as(&image.user_specified_image) {
            let annotations = &mut found.spec.get_or_insert_default().annotations;
            annotations.insert(IMPORTED_ANNOTATION.to_owned(), "true".to_owned());
        }
        Some(found)
    }

    /// Pulls an image and returns its ID. Containers use the ID because a tag can move.
    pub(super) async fn pull(
        &self,
        image: v1::ImageSpec,
        auth: Option<v1::AuthConfig>,
    ) -> Result<String, RuntimeError> {
        if image.image == engenho_content::EMPTY_IMAGE {
            return Ok(self
                .0
                .options
                .images
                .create_empty()
                .await
                .map_err(image_error)?
                .id
                .to_string());
        }
        let auth = auth.unwrap_or_default();
        let credentials = Credentials::from_auth_config(
            &auth.username,
            &auth.password,
            &auth.auth,
            &auth.identity_token,
            &auth.registry_token,
        );
        let credentials = credentials.map_err(image_error)?;
        let pulled = self.0.options.images.pull(&image.image, credentials, None).await;
        Ok(pulled.map_err(image_error)?.id.to_string())
    }

    /// Removes an image for the kubelet's garbage collection.
    pub(super) async fn drop_image(&self, image: &v1::ImageSpec) -> Result<(), RuntimeError> {
        let removed = self.0.options.images.remove_unless_last(&image.image).await;
        match removed {
            // A concurrent call has removed it.
            Err(ContentError::Invalid(_)) if self.0.options.images.find(&image.image).is_none() => Ok(()),
            removed => removed.map(drop).map_err(image_error),
        }
    }

    pub(super) async fn disk_usage(&self) -> Result<v1::ImageFsInfoResponse, RuntimeError> {
        let images = self.0.options.images.usage();
        let usage = |dir: &std::path::Path, bytes: u64, inodes: u64| v1::FilesystemUsage {
            timestamp: state::now(),
            fs_id: Some(v1::FilesystemIdentifier {
                mountpoint: dir.to_string_lossy().into_owned(),
            }),
            used_bytes: Some(v1::UInt64Value { value: bytes }),
            inodes_used: Some(v1::UInt64Value { value: inodes }),
        };
        let containers: Vec<_> = self.0.containers.read().values().cloned().collect();
        let written = self.written_by(containers).await?;
        let (bytes, inodes) = written
            .iter()
            .fold((0, 0), |sum, one| (sum.0 + one.bytes, sum.1 + one.inodes));
        Ok(v1::ImageFsInfoResponse {
            image_filesystems: vec![usage(self.0.options.images.dir(), images.bytes, images.inodes)],
            container_filesystems: vec![usage(&self.0.layout.containers(), bytes, inodes)],
        })
    }
}

fn message(image: &Image) -> v1::Image {
    v1::Image {
        id: image.id.to_string(),
        repo_tags: image.names.iter().cloned().collect(),
        repo_digests: image.digests.iter().cloned().collect(),
        size: image.size,
        uid: image.uid().map(|value| v1::Int64Value { value }),
        username: image.username().to_owned(),
        spec: Some(v1::ImageSpec {
            image: image.id.to_string(),
            ..Default::default()
        }),
        pinned: image.pinned,
    }
}

/// Maps an image store error to the `RuntimeError` variants that the kubelet distinguishes.
pub(super) fn image_error(error: ContentError) -> RuntimeError {
    let text = error.to_string();
    match error {
        ContentError::NotFound { .. } | ContentError::NotPresent(_) => RuntimeError::NotFound(text),
        ContentError::Unauthorized { .. } => RuntimeError::Unauthorized(text),
        ContentError::Unavailable { .. } | ContentError::Interrupted(_) => RuntimeError::Unavailable(text),
        ContentError::Reference(_) | ContentError::Invalid(_) => RuntimeError::Invalid(text),
        _ => RuntimeError::Failed(text),
    }
}

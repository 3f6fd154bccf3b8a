//! Errors of the image store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::digest::Digest;
use crate::reference::InvalidReference;

/// Error of an image operation. Users see the messages in pod Events and container statuses.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ContentError {
    /// The string is not a valid image reference.
    #[error(transparent)]
    Reference(#[from] InvalidReference),
    /// No registry or mirror has the image.
    #[error("image {reference} not found ({responses}): check the repository name and the tag or digest")]
    NotFound {
        /// Fully qualified image reference.
        reference: String,
        /// The error from each registry and mirror.
        responses: String,
    },
    /// A registry requires credentials, or rejected those that were sent.
    #[error(
        "pull access denied for {reference} ({responses}): check that the repository exists and that the registry \
         credentials or imagePullSecrets allow pulling it"
    )]
    Unauthorized {
        /// Fully qualified image reference.
        reference: String,
        /// The error from each registry and mirror.
        responses: String,
    },
    /// No registry was reachable, or none sent a valid response.
    #[error("failed to fetch {reference}: {responses}")]
    Unavailable {
        /// Fully qualified image reference.
        reference: String,
        /// The error from each registry and mirror.
        responses: String,
    },
    /// The image has no manifest for this node's platform.
    #[error("no match for platform {wanted} in {name}: the image is available only for {offered}")]
    Platform {
        /// Image reference, or path of the imported file.
        name: String,
        /// This node's platform, such as `linux/amd64`.
        wanted: String,
        /// The image's platforms, separated by commas.
        offered: String,
    },
    /// The content is malformed, or is an artifact other than a container image.
    #[error("{name} is not a valid container image: {reason}")]
    InvalidImage {
        /// Image reference, or path of the imported file.
        name: String,
        /// The cause.
        reason: String,
    },
    /// Content does not match its digest: it is corrupt or was tampered with.
    #[error("digest mismatch: {name} is corrupt or was tampered with (expected {expected}, got {found})")]
    DigestMismatch {
        /// Origin of the content.
        name: String,
        /// The expected digest.
        expected: Digest,
        /// The actual digest.
        found: Digest,
    },
    /// Unpacking a layer failed.
    #[error("failed to unpack layer {layer}: {reason}")]
    Layer {
        /// Digest of the layer's blob.
        layer: Digest,
        /// The cause.
        reason: String,
    },
    /// The disk is full, or the operation would fill it.
    #[error("no space for images in {}: {reason}", .path.display())]
    NoSpace {
        /// A path in the image store.
        path: PathBuf,
        /// The required and available space, or the OS error.
        reason: String,
    },
    /// The image is not in this node's store.
    #[error("image {0} is not present on this node: pull or import it first")]
    NotPresent(String),
    /// A setting or argument is invalid.
    #[error("{0}")]
    Invalid(String),
    /// Another process has the store open.
    #[error("image store {} is locked by another process: stop that process first", .0.display())]
    Locked(PathBuf),
    /// A file operation failed.
    #[error("{action} {}: {source}", .path.display())]
    Io {
        /// Start of the message, such as `failed to read`.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: Arc<io::Error>,
    },
    /// The background task was cancelled or panicked.
    #[error("image operation was interrupted: {0}")]
    Interrupted(String),
}

impl ContentError {
    /// Wraps an I/O error on `path`. A full disk becomes [`ContentError::NoSpace`].
    pub(crate) fn io(action: &'static str, path: &Path, source: impl Into<io::Error>) -> ContentError {
        let source = source.into();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ContentError::NoSpace {
                path: path.to_owned(),
                reason: source.to_string(),
            },
            _ => ContentError::Io {
                action,
                path: path.to_owned(),
                source: Arc::new(source),
            },
        }
    }
}

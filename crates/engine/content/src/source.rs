//! The trait for sources of image content.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::digest::Digest;
use crate::reference::Version;

/// A source of one repository's content: its registry, a mirror, or other members. The caller verifies everything that
/// a source returns.
#[async_trait]
pub(crate) trait Source: Send + Sync {
    /// Returns the name of the source for messages.
    fn name(&self) -> &str;

    /// Returns true if the source is other members of the cluster. The member is chosen anew for each request.
    fn is_peer(&self) -> bool {
        false
    }

    /// Returns true if the source has sent any response, such as an authentication challenge.
    fn has_responded(&self) -> bool {
        false
    }

    /// Resolves a tag or digest to a manifest digest, if that is possible without fetching the manifest.
    async fn digest(&self, version: &Version) -> Result<Option<Digest>, SourceError>;

    /// Fetches a manifest or index of at most [`MANIFEST_BYTES_MAX`](crate::manifest::MANIFEST_BYTES_MAX) bytes.
    async fn manifest(&self, version: &Version) -> Result<Vec<u8>, SourceError>;

    /// Fetches the index of the manifests that refer to `subject`. The result is empty if the source keeps none.
    async fn referrers(&self, _subject: &Digest) -> Result<Vec<u8>, SourceError> {
        Ok(Vec::new())
    }

    /// Streams a blob from `offset`, or from its start if the source does not support ranges.
    async fn blob(&self, digest: &Digest, offset: u64) -> Result<BlobStream, SourceError>;
}

/// The byte stream of a blob.
pub(crate) struct BlobStream {
    /// Offset of the first chunk in the blob.
    pub(crate) offset: u64,
    /// The chunks from `offset` on. The stream may end early.
    pub(crate) pieces: BoxStream<'static, Result<Bytes, SourceError>>,
}

/// Error of a source, with a message for users. Variants are ordered by increasing severity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum SourceError {
    /// The source is unreachable, or its response is invalid.
    #[error("{0}")]
    Failed(String),
    /// The source does not have the content.
    #[error("{0}")]
    NotFound(String),
    /// The source denied access. The content may or may not exist.
    #[error("{0}")]
    Unauthorized(String),
}

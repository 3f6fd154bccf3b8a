//! Where the content of images comes from.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::digest::Digest;
use crate::reference::Version;

/// Someone who may have a certain repository of images: its registry, a mirror of that, another member. What it sends
/// is verified by whoever asks.
#[async_trait]
pub(crate) trait Source: Send + Sync {
    /// What it is called in messages.
    fn name(&self) -> &str;

    /// Whether it is other machines of the cluster. Who of them is asked is decided anew each time.
    fn is_peer(&self) -> bool {
        false
    }

    /// The digest of the manifest that a name stands for, if that can be told without sending it.
    async fn digest(&self, version: &Version) -> Result<Option<Digest>, SourceError>;

    /// A manifest or an index, at most [`MANIFEST_BYTES_MAX`](crate::manifest::MANIFEST_BYTES_MAX) long.
    async fn manifest(&self, version: &Version) -> Result<Vec<u8>, SourceError>;

    /// The bytes of a blob from `offset` on, or from its start if this source cannot skip.
    async fn blob(&self, digest: &Digest, offset: u64) -> Result<Arriving, SourceError>;
}

/// A blob on its way.
pub(crate) struct Arriving {
    /// Where in the blob the first piece belongs.
    pub(crate) offset: u64,
    /// All that follows, as long as the source sends.
    pub(crate) pieces: BoxStream<'static, Result<Bytes, SourceError>>,
}

/// Why a source doesn't give something. Each has a text for people.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum SourceError {
    /// It could not be asked, or did not answer as it should.
    #[error("{0}")]
    Failed(String),
    /// It doesn't have that.
    #[error("{0}")]
    NotFound(String),
    /// It has, perhaps, but not for us.
    #[error("{0}")]
    Unauthorized(String),
}

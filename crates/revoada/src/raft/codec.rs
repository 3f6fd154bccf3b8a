//! Encoding of Raft messages and log entries: a version byte followed by postcard.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version of the encoding that this build writes, and the only one it reads.
pub(crate) const VERSION: u8 = 1;

/// Error decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Written by a build with another encoding.
    #[error("{what} has encoding version {found}, this build reads version {VERSION}: upgrade the older member")]
    Version {
        /// Name of the message.
        what: &'static str,
        /// The version found.
        found: u32,
    },
    /// The bytes are not a valid encoding of this type.
    #[error("{what} of {bytes} bytes cannot be decoded: {source}")]
    Malformed {
        /// Name of the message.
        what: &'static str,
        /// Size in bytes.
        bytes: usize,
        /// The postcard error.
        source: postcard::Error,
    },
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        std::io::Error::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Encodes a version byte and a postcard body.
pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    let out = vec![VERSION];
    Bytes::from(postcard::to_extend(value, out).expect("encoding plain data to memory cannot fail"))
}

/// Decodes the output of [`encode`].
pub(crate) fn decode<T: DeserializeOwned>(what: &'static str, raw: &[u8]) -> Result<T, CodecError> {
    match raw.split_first() {
        Some((&VERSION, body)) => decode_body(what, body),
        Some((&other, _)) => Err(CodecError::Version {
            what,
            found: u32::from(other),
        }),
        None => Err(CodecError::Version { what, found: 0 }),
    }
}

/// Decodes the output of [`encode`], and also returns the trailing bytes.
pub(crate) fn decode_prefix<'a, T: DeserializeOwned>(
    what: &'static str,
    raw: &'a [u8],
) -> Result<(T, &'a [u8]), CodecError> {
    match raw.split_first() {
        Some((&VERSION, body)) => postcard::take_from_bytes(body).map_err(|source| CodecError::Malformed {
            what,
            bytes: body.len(),
            source,
        }),
        other => Err(CodecError::Version {
            what,
            found: other.map_or(0, |(version, _)| u32::from(*version)),
        }),
    }
}

/// Encodes postcard without the version byte, for envelopes that have a version field.
pub(crate) fn encode_body<T: Serialize>(value: &T) -> Bytes {
    Bytes::from(postcard::to_stdvec(value).expect("encoding plain data to memory cannot fail"))
}

/// Decodes the output of [`encode_body`].
pub(crate) fn decode_body<T: DeserializeOwned>(what: &'static str, body: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(body).map_err(|source| CodecError::Malformed {
        what,
        bytes: body.len(),
        source,
    })
}

//! Wire protocol of peer-to-peer transfer. A QUIC stream carries one [`Request`] and its response, in frames with a
//! four-byte big-endian length prefix.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use engenho_content::Digest;
use iroh::endpoint::SendStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::plan::{Availability, Blake3};

/// ALPN identifier: protocol name and version.
pub(crate) const ALPN: &[u8] = b"engenho/content/1";
/// Size of a piece, the part of a blob that one frame carries.
pub(crate) const PIECE_BYTES: u64 = 512 << 10;
/// Maximum size of a frame: a piece and its Merkle proof.
pub(crate) const FRAME_BYTES_MAX: u64 = PIECE_BYTES + (16 << 10);
/// Maximum time without data. A sender that waits for its own source sends empty frames as keepalives.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Timeout for one frame, including any keepalives before it.
pub(crate) const FRAME_DEADLINE: Duration = Duration::from_secs(30);

/// Prefix that makes a [`Request::Name`] a question for `Images::answer`. Older builds answer `None`, as for any invalid
/// reference; an unknown request would make them look silent.
pub(crate) const QUESTION: &str = "? ";

/// The first frame of a stream, encoded with Postcard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Resolves a reference. The response is an `Option` of [`ImageInfo`].
    Name { reference: String },
    /// Queries blobs. The response has one [`Availability`] per digest. With `hash`, a holder computes any
    /// missing BLAKE3 hash.
    Blobs { digests: Vec<Digest>, hash: bool },
    /// Fetches verified pieces. The response has one frame per piece from `first` on, in bao encoding.
    Pieces { digest: Digest, hash: Blake3, first: u64 },
    /// Fetches plain bytes: manifests and configs, and blobs whose BLAKE3 hash is unknown because no member has them
    /// completely.
    Bytes { digest: Digest, offset: u64 },
    /// Fetches a watch event, as frames of plain bytes.
    Line { hash: Blake3 },
    /// Queries the running binary. The response is a [`Binary`](crate::Binary), followed by frames of its content if
    /// `send` is set.
    Binary { send: bool },
}

/// Description of an image that a member has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageInfo {
    pub manifest: Digest,
    /// The member's platform, such as `linux/amd64`.
    pub platform: String,
    /// Unix time in seconds at which the tag moved to the image, or else at which the member stored it.
    pub added_secs: u64,
    /// The image's blobs, with their sizes.
    pub blobs: Vec<(Digest, u64)>,
}

/// The response to [`Request::Blobs`].
pub(crate) type BlobAvailability = Vec<Availability>;

/// Sends a frame without copying it.
pub(crate) async fn write_frame(to: &mut SendStream, frame: Bytes) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    timeout(FRAME_DEADLINE, async {
        to.write_u32(length).await?;
        Ok(to.write_chunk(frame).await?)
    })
    .await?
}

/// Returns the next non-empty frame, or `None` at the end of the stream.
pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    timeout(FRAME_DEADLINE, async {
        loop {
            let length = match timeout(SILENCE_MAX, from.read_u32()).await? {
                Ok(0) => continue,
                Ok(length) if u64::from(length) <= FRAME_BYTES_MAX => length as usize,
                Ok(length) => {
                    return Err(io::Error::other(format!(
                        "frame of {length} bytes exceeds the size limit"
                    )));
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                Err(error) => return Err(error),
            };
            let (mut frame, mut rest) = (Vec::with_capacity(length), (&mut *from).take(length as u64));
            while frame.len() < length {
                if timeout(SILENCE_MAX, rest.read_buf(&mut frame)).await?? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            return Ok(Some(frame));
        }
    })
    .await?
}

pub(crate) async fn write(to: &mut SendStream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    write_frame(to, postcard::to_stdvec(message).map_err(io::Error::other)?.into()).await
}

pub(crate) async fn read<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let frame = read_frame(from).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    postcard::from_bytes(&frame).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn request_round_trips_and_corruption_never_yields_the_original(
            first: u64,
            hash: Blake3,
            at in 0..200_usize,
            flip in 1..=255_u8,
        ) {
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
                let request = Request::Pieces { digest: Digest::of(b""), hash, first };
                let frame = postcard::to_stdvec(&request).unwrap();
                let mut bytes = [&[0; 4], &(frame.len() as u32).to_be_bytes(), &frame[..]].concat();
                assert_eq!(read::<Request>(&mut &bytes[..]).await.unwrap(), request);
                let at = at % bytes.len();
                assert!(read::<Request>(&mut &bytes[..at]).await.is_err());
                bytes[at] ^= flip;
                assert_ne!(read::<Request>(&mut &bytes[..]).await.ok(), Some(request));
            });
        }
    }
}

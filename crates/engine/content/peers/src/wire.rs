//! What members say to each other. A stream carries one [`Ask`] and its answer, in frames: a length of four bytes, big
//! endian, and so many bytes.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use engenho_content::Digest;
use iroh::endpoint::SendStream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::plan::{Blake3, Has};

/// Name and version of the protocol.
pub(crate) const ALPN: &[u8] = b"engenho/content/1";
/// Bytes of a blob in one frame.
pub(crate) const PIECE_BYTES: u64 = 512 << 10;
/// Most bytes of a frame: a piece, and the hashes that prove it.
pub(crate) const FRAME_BYTES_MAX: u64 = PIECE_BYTES + (16 << 10);
/// How long a frame may take to begin. Who has to wait for its own source sends empty ones meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long a frame may take, and how long empty ones may go on.
pub(crate) const FRAME_DEADLINE: Duration = Duration::from_secs(30);

/// The first frame of a stream, in Postcard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// Answered with an `Option` of [`Named`].
    Name { reference: String },
    /// Answered with one [`Has`] for each. With `hash`, whoever has a blob without its BLAKE3 hash works that out.
    Blobs { digests: Vec<Digest>, hash: bool },
    /// Answered with a frame for each piece from `first` on, in bao's encoding.
    Pieces { digest: Digest, hash: Blake3, first: u64 },
    /// Answered with frames of plain bytes: for documents, and for blobs that nobody has whole, whose BLAKE3 hash is not known.
    Bytes { digest: Digest, offset: u64 },
    /// Answered with frames of plain bytes: a line of a watch.
    Line { hash: Blake3 },
    /// Answered with a [`Binary`](crate::Binary) and, with `send`, frames of its bytes.
    Binary { send: bool },
}

/// An image that a member has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Named {
    pub manifest: Digest,
    /// Of the member, as `linux/amd64`.
    pub platform: String,
    /// When it got the image, seconds since 1970.
    pub added_secs: u64,
    /// What it is made of, with their bytes.
    pub blobs: Vec<(Digest, u64)>,
}

/// The answer to [`Ask::Blobs`].
pub(crate) type Holdings = Vec<Has>;

/// Sends a frame without a copy of it.
pub(crate) async fn write_frame(to: &mut SendStream, frame: Bytes) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    timeout(FRAME_DEADLINE, async {
        to.write_u32(length).await?;
        Ok(to.write_chunk(frame).await?)
    })
    .await?
}

/// The next frame that is not empty; `None` at the end.
pub(crate) async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
    timeout(FRAME_DEADLINE, async {
        loop {
            let length = match timeout(SILENCE_MAX, from.read_u32()).await? {
                Ok(0) => continue,
                Ok(length) if u64::from(length) <= FRAME_BYTES_MAX => length as usize,
                Ok(length) => return Err(io::Error::other(format!("a frame of {length} bytes is too long"))),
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
        fn what_is_damaged_is_refused_or_read_and_the_rest_comes_back(first: u64, hash: Blake3, at in 0..200_usize, flip in 1..=255_u8) {
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
                let ask = Ask::Pieces { digest: Digest::of(b""), hash, first };
                let frame = postcard::to_stdvec(&ask).unwrap();
                let mut bytes = [&[0; 4], &(frame.len() as u32).to_be_bytes(), &frame[..]].concat();
                assert_eq!(read::<Ask>(&mut &bytes[..]).await.unwrap(), ask);
                let at = at % bytes.len();
                assert!(read::<Ask>(&mut &bytes[..at]).await.is_err());
                bytes[at] ^= flip;
                assert_ne!(read::<Ask>(&mut &bytes[..]).await.ok(), Some(ask));
            });
        }
    }
}

//! Protobuf watch framing: each frame is a 4-byte big-endian length and a bare `meta.v1.WatchEvent` that holds an
//! enveloped object.

use serde_json::Value;

use crate::codec::Codec;
use crate::decode::Limits;
use crate::error::{DecodeError, EncodeError};
use crate::wire::{LENGTH, Reader, put_bytes, put_nested};

impl Codec {
    /// Encodes one watch event as a frame. `kind` is `ADDED`, `MODIFIED`, `DELETED`, `BOOKMARK` or `ERROR`.
    pub fn encode_watch_event(self, kind: &str, object: &Value) -> Result<Vec<u8>, EncodeError> {
        frame(kind, 1024, |out| self.put_object(out, object))
    }

    /// Decodes the first event of a stream. Returns its type, its object and the bytes consumed, or `None` if the
    /// frame is incomplete.
    pub fn decode_watch_event(self, bytes: &[u8]) -> Result<Option<(String, Value, usize)>, DecodeError> {
        let Some((head, rest)) = bytes.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*head) as usize;
        let Some(frame) = rest.get(..length) else {
            return Ok(None);
        };
        let (mut kind, mut object): (String, &[u8]) = (String::new(), &[]);
        let mut reader = Reader::new(frame);
        while !reader.is_empty() {
            match reader.tag()? {
                (1, LENGTH) => kind = String::from_utf8_lossy(reader.bytes()?).into_owned(),
                (2, LENGTH) => {
                    let mut extension = Reader::new(reader.bytes()?);
                    while !extension.is_empty() {
                        match extension.tag()? {
                            (1, LENGTH) => object = extension.bytes()?,
                            (_, wire) => extension.skip(wire)?,
                        }
                    }
                }
                (_, wire) => reader.skip(wire)?,
            }
        }
        let object = self.decode_with(object, None, Limits::default())?;
        Ok(Some((kind, object, 4 + length)))
    }
}

/// Returns the frame of an event whose enveloped object `write` appends.
pub(crate) fn frame<E>(
    kind: &str,
    capacity: usize,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let mut out = Vec::with_capacity(capacity);
    out.extend_from_slice(&[0; 4]);
    put_bytes(&mut out, 1, kind.as_bytes());
    put_nested(&mut out, 2, |out| put_nested(out, 1, write))?;
    // Objects never reach 4 GiB: the limits on requests and stored values are far lower.
    let length = u32::try_from(out.len() - 4).unwrap_or(u32::MAX);
    out[..4].copy_from_slice(&length.to_be_bytes());
    Ok(out)
}

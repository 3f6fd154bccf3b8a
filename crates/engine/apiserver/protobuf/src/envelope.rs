//! The `runtime.Unknown` envelope: magic prefix, type and encoded object.

use std::convert::Infallible;

use crate::error::DecodeError;
use crate::wire::{LENGTH, Reader, put_bytes, put_nested};

/// Prefix of every protobuf-encoded object.
pub const MAGIC: [u8; 4] = *b"k8s\0";

/// A decoded envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Envelope<'a> {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let rest = bytes.strip_prefix(&MAGIC).ok_or(DecodeError::NoMagic)?;
        let mut envelope = Self {
            api_version: String::new(),
            kind: String::new(),
            raw: &[],
        };
        let mut reader = Reader::new(rest);
        while !reader.is_empty() {
            match reader.tag()? {
                (1, LENGTH) => envelope.read_type(reader.bytes()?)?,
                (2, LENGTH) => envelope.raw = reader.bytes()?,
                (_, wire) => reader.skip(wire)?,
            }
        }
        Ok(envelope)
    }

    fn read_type(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let mut reader = Reader::new(bytes);
        while !reader.is_empty() {
            match reader.tag()? {
                (1, LENGTH) => self.api_version = String::from_utf8_lossy(reader.bytes()?).into_owned(),
                (2, LENGTH) => self.kind = String::from_utf8_lossy(reader.bytes()?).into_owned(),
                (_, wire) => reader.skip(wire)?,
            }
        }
        Ok(())
    }
}

/// Writes an envelope around the bytes that `write` appends.
pub(crate) fn put<E>(
    out: &mut Vec<u8>,
    api_version: &str,
    kind: &str,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    put_head(out, api_version, kind);
    put_nested(out, RAW, write)?;
    out.extend_from_slice(TAIL);
    Ok(())
}

/// Number of the field that holds the object.
pub(crate) const RAW: u32 = 2;

/// The fields after the object: content encoding and content type, both empty.
pub(crate) const TAIL: &[u8] = b"\x1a\0\x22\0";

/// Writes the part before the object.
pub(crate) fn put_head(out: &mut Vec<u8>, api_version: &str, kind: &str) {
    out.extend_from_slice(&MAGIC);
    let Ok(()) = put_nested::<Infallible>(out, 1, |out| {
        put_bytes(out, 1, api_version.as_bytes());
        put_bytes(out, 2, kind.as_bytes());
        Ok(())
    });
}

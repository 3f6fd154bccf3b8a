//! Objects, lists and watch events around messages that are already encoded, so that one encoding serves many responses.

use std::convert::Infallible;

use serde_json::Value;

use crate::codec::Codec;
use crate::encode::Encoder;
use crate::error::EncodeError;
use crate::wire::{LENGTH, put_bytes, put_tag, put_varint};
use crate::{envelope, watch};

/// Room for the envelope and the frame header.
const OVERHEAD_BYTES: usize = 128;

/// Returns the object whose message is the result of [`transcode`](crate::Codec::transcode).
pub fn frame_object(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(message.len() + OVERHEAD_BYTES);
    put_object(&mut out, api_version, kind, message);
    out
}

/// Like [`frame_object`], for a watch event of the type `event`.
pub fn frame_watch_event(event: &str, api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let Ok(frame) = watch::frame::<Infallible>(event, message.len() + OVERHEAD_BYTES, |out| {
        put_object(out, api_version, kind, message);
        Ok(())
    });
    frame
}

fn put_object(out: &mut Vec<u8>, api_version: &str, kind: &str, message: &[u8]) {
    envelope::put_head(out, api_version, kind);
    put_bytes(out, envelope::RAW, message);
    out.extend_from_slice(envelope::TAIL);
}

/// The next bytes of an encoded list.
pub enum ListPart<'a, T> {
    /// Bytes between the items.
    Framing(&'a [u8]),
    /// The message of one item.
    Item(T),
}

impl Codec {
    /// Emits a list of the kind `list_kind` part by part, without copying its items.
    pub fn frame_list<T: AsRef<[u8]>>(
        self,
        api_version: &str,
        list_kind: &str,
        metadata: &Value,
        items: Vec<T>,
        mut emit: impl FnMut(ListPart<'_, T>),
    ) -> Result<(), EncodeError> {
        let (encoder, id) = Encoder::of_kind(self.table, api_version, list_kind)?;
        let field = |name: &str| {
            let mut fields = encoder.table.message(id).fields.iter();
            fields.find(|field| field.name == name).ok_or(EncodeError::NoKind)
        };
        let (metadata_field, item_number) = (field("metadata")?, field("items")?.number);
        let mut encoded_metadata = Vec::new();
        encoder.value(metadata_field, metadata_field.number, metadata, &mut encoded_metadata)?;

        let mut header = Vec::new();
        let mut length = encoded_metadata.len();
        for item in &items {
            length += field_header(&mut header, item_number, item.as_ref().len()).len() + item.as_ref().len();
        }
        let mut head = Vec::new();
        envelope::put_head(&mut head, api_version, list_kind);
        head.extend_from_slice(field_header(&mut header, envelope::RAW, length));
        head.extend_from_slice(&encoded_metadata);
        emit(ListPart::Framing(&head));
        for item in items {
            emit(ListPart::Framing(field_header(
                &mut header,
                item_number,
                item.as_ref().len(),
            )));
            emit(ListPart::Item(item));
        }
        emit(ListPart::Framing(envelope::TAIL));
        Ok(())
    }
}

fn field_header(buffer: &mut Vec<u8>, number: u32, length: usize) -> &[u8] {
    buffer.clear();
    put_tag(buffer, number, LENGTH);
    put_varint(buffer, length as u64);
    buffer
}

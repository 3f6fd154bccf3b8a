//! The codec of a Kubernetes version, and shorthands for that of 1.34.

use engenho_catalog::embedded::IMPLIED;
use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::decode::Limits;
use crate::error::{DecodeError, EncodeError};
use crate::framing::ListPart;
use crate::table::Table;

/// Protobuf codec for the kinds of one Kubernetes version. It drops fields that the version does not have.
#[derive(Clone, Copy)]
pub struct Codec {
    pub(crate) table: &'static Table,
}

impl Codec {
    /// Returns the codec of a version. The first call for each version parses its table.
    pub fn for_version(kubernetes: KubernetesVersion) -> Self {
        Self {
            table: Table::get(kubernetes),
        }
    }

    /// Returns whether a kind has a protobuf encoding. `api_version` is `v1` or `group/version`.
    pub fn supports(self, api_version: &str, kind: &str) -> bool {
        self.table.kind(api_version, kind).is_some()
    }
}

/// [`Codec::supports`] for Kubernetes 1.34.
pub fn supports(api_version: &str, kind: &str) -> bool {
    Codec::for_version(IMPLIED).supports(api_version, kind)
}

/// [`Codec::decode`] for Kubernetes 1.34.
pub fn decode(bytes: &[u8], default: Option<(&str, &str)>) -> Result<Value, DecodeError> {
    Codec::for_version(IMPLIED).decode(bytes, default)
}

/// [`Codec::decode_with`] for Kubernetes 1.34.
pub fn decode_with(bytes: &[u8], default: Option<(&str, &str)>, limits: Limits) -> Result<Value, DecodeError> {
    Codec::for_version(IMPLIED).decode_with(bytes, default, limits)
}

/// [`Codec::encode`] for Kubernetes 1.34.
pub fn encode(object: &Value) -> Result<Vec<u8>, EncodeError> {
    Codec::for_version(IMPLIED).encode(object)
}

/// [`Codec::transcode`] for Kubernetes 1.34.
pub fn transcode(api_version: &str, kind: &str, json: &[u8]) -> Option<Vec<u8>> {
    Codec::for_version(IMPLIED).transcode(api_version, kind, json)
}

/// [`Codec::frame_list`] for Kubernetes 1.34.
pub fn frame_list<T: AsRef<[u8]>>(
    api_version: &str,
    list_kind: &str,
    metadata: &Value,
    items: Vec<T>,
    emit: impl FnMut(ListPart<'_, T>),
) -> Result<(), EncodeError> {
    Codec::for_version(IMPLIED).frame_list(api_version, list_kind, metadata, items, emit)
}

/// [`Codec::encode_watch_event`] for Kubernetes 1.34.
pub fn encode_watch_event(kind: &str, object: &Value) -> Result<Vec<u8>, EncodeError> {
    Codec::for_version(IMPLIED).encode_watch_event(kind, object)
}

/// [`Codec::decode_watch_event`] for Kubernetes 1.34.
pub fn decode_watch_event(bytes: &[u8]) -> Result<Option<(String, Value, usize)>, DecodeError> {
    Codec::for_version(IMPLIED).decode_watch_event(bytes)
}

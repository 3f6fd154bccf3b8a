//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::KubernetesVersion;
use serde_json::Value;

use crate::{Codec, DecodeError, EncodeError, Limits, ListPart};

#[deprecated(since = "0.2.0", note = "use `Codec::supports`")]
pub fn knows(api_version: &str, kind: &str) -> bool {
    Codec::for_version(KubernetesVersion::V1_34).supports(api_version, kind)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::supports`")]
pub fn supports(api_version: &str, kind: &str) -> bool {
    Codec::for_version(KubernetesVersion::V1_34).supports(api_version, kind)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::decode`")]
pub fn decode(bytes: &[u8], default: Option<(&str, &str)>) -> Result<Value, DecodeError> {
    Codec::for_version(KubernetesVersion::V1_34).decode(bytes, default)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::decode_with`")]
pub fn decode_with(bytes: &[u8], default: Option<(&str, &str)>, limits: Limits) -> Result<Value, DecodeError> {
    Codec::for_version(KubernetesVersion::V1_34).decode_with(bytes, default, limits)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::encode`")]
pub fn encode(object: &Value) -> Result<Vec<u8>, EncodeError> {
    Codec::for_version(KubernetesVersion::V1_34).encode(object)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::transcode`")]
pub fn transcode(api_version: &str, kind: &str, json: &[u8]) -> Option<Vec<u8>> {
    Codec::for_version(KubernetesVersion::V1_34).transcode(api_version, kind, json)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::frame_list`")]
pub fn frame_list<T: AsRef<[u8]>>(
    api_version: &str,
    list_kind: &str,
    metadata: &Value,
    items: Vec<T>,
    emit: impl FnMut(ListPart<'_, T>),
) -> Result<(), EncodeError> {
    Codec::for_version(KubernetesVersion::V1_34).frame_list(api_version, list_kind, metadata, items, emit)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::encode_watch_event`")]
pub fn encode_watch_event(kind: &str, object: &Value) -> Result<Vec<u8>, EncodeError> {
    Codec::for_version(KubernetesVersion::V1_34).encode_watch_event(kind, object)
}

#[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Codec::decode_watch_event`")]
pub fn decode_watch_event(bytes: &[u8]) -> Result<Option<(String, Value, usize)>, DecodeError> {
    Codec::for_version(KubernetesVersion::V1_34).decode_watch_event(bytes)
}

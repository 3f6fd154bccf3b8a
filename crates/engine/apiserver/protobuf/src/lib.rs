//! Conversion of Kubernetes objects between JSON values and `application/vnd.kubernetes.protobuf`.
//!
//! The wire format is upstream's: the magic `k8s\0`, then a `runtime.Unknown` that names the kind and holds the object
//! as a proto2 message. The codec is driven by a table of messages, field numbers and JSON names that `cargo xtask
//! forge` generates, so there is no Rust type per kind. Both directions match upstream's generated code:
//! decoding omits the zero values that its JSON encoder omits, and encoding writes the zero values that its protobuf
//! encoder writes, in the same order.
//!
//! Each Kubernetes version has its own table and [`Codec`]. Custom resources have no protobuf encoding.

mod codec;
mod custom;
mod decode;
mod encode;
mod envelope;
mod error;
mod framing;
mod openapi;
mod table;
mod timestamp;
mod transcode;
mod watch;
mod wire;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use codec::Codec;
pub use decode::Limits;
pub use envelope::MAGIC;
pub use error::{DecodeError, EncodeError};
pub use framing::{ListPart, frame_object, frame_watch_event};
pub use openapi::{OPENAPI_V2_MEDIA_TYPE, OPENAPI_V3_MEDIA_TYPE, openapi_v2, openapi_v3};

/// Media type of protobuf-encoded objects.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
/// Media type of a protobuf-encoded watch stream.
pub const WATCH_MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf;stream=watch";

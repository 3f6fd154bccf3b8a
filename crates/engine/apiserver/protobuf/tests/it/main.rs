//! Tests of the protobuf codec against Kubernetes' test vectors and against arbitrary input.

mod arbitrary;
mod forms;
mod transcoding;
mod vectors;
mod versions;

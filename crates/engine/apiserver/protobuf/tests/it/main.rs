//! Tests of the protobuf codec against Kubernetes' test vectors and against arbitrary input.

mod arbitrary;
mod forms;
mod transcoding;
mod vectors;
mod versions;

fn v1_34() -> engenho_protobuf::Codec {
    engenho_protobuf::Codec::for_version(engenho_features::KubernetesVersion::V1_34)
}

//! Tests of the differences between the codecs of Kubernetes versions.

use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use engenho_protobuf::Codec;
use serde_json::json;

use crate::it::v1_34;

#[test]
fn codec_supports_the_kinds_of_its_version_and_no_others() {
    let catalogs = KubernetesVersion::KNOWN.iter().copied().map(Catalog::for_version);
    for resource in catalogs.flat_map(|catalog| catalog.resources()) {
        for &kubernetes in KubernetesVersion::KNOWN {
            let served = Catalog::for_version(kubernetes).kind(&resource.group, &resource.version, &resource.kind);
            let is_supported = Codec::for_version(kubernetes).supports(&resource.api_version(), &resource.kind);
            assert_eq!(is_supported, served.is_some(), "{} in {kubernetes}", resource.kind);
        }
    }
}

#[test]
fn newer_field_is_kept_only_by_the_newer_codec() {
    let new = Codec::for_version(KubernetesVersion::V1_36);
    let node = json!({"apiVersion": "v1", "kind": "Node", "status": {"declaredFeatures": ["A"]}});
    let bytes = new.encode(&node).unwrap();
    let message = new.transcode("v1", "Node", node.to_string().as_bytes()).unwrap();
    assert_eq!(engenho_protobuf::frame_object("v1", "Node", &message), bytes);
    let event = new.encode_watch_event("ADDED", &node).unwrap();
    let old_bytes = v1_34().encode(&node).unwrap();
    for (decoded, expected) in [
        (new.decode(&bytes, None).unwrap(), json!(["A"])),
        (new.decode_watch_event(&event).unwrap().unwrap().1, json!(["A"])),
        (new.decode(&old_bytes, None).unwrap(), json!(null)),
        (v1_34().decode(&bytes, None).unwrap(), json!(null)),
    ] {
        assert_eq!(decoded["status"]["declaredFeatures"], expected);
    }
}

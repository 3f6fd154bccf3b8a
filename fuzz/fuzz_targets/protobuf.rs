//! Fuzzes the Kubernetes protobuf codec. The encoding of a decoded object must be stable across a round trip.
#![no_main]

use engenho_features::KubernetesVersion;
use engenho_fuzz::{manifests, seed_corpus};
use engenho_protobuf::Codec;
use libfuzzer_sys::fuzz_target;

fn codec() -> Codec {
    Codec::for_version(KubernetesVersion::DEFAULT)
}

fuzz_target!(
    init: seed_corpus(manifests().iter().filter_map(|manifest| codec().encode(&manifest.object).ok())),
    |bytes: &[u8]| {
        let Ok(object) = codec().decode(bytes, None) else { return };
        if let Ok(encoded) = codec().encode(&object) {
            let again = codec().decode(&encoded, None).expect("failed to decode an encoded object");
            // Compare with the first encoding, which may contain zero values that the input omitted.
            let settled = codec().encode(&again).expect("failed to encode the object again");
            assert_eq!(settled, encoded);
        }
    }
);

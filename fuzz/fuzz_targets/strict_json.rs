//! Fuzzes the strict JSON decoder of request bodies, with and without a schema. A decoded value must round-trip.
#![no_main]

use engenho_catalog::{Catalog, KubernetesVersion};
use engenho_fuzz::{manifests, seed_corpus};
use engenho_patch::decode::{json, json_typed, json_untyped};
use libfuzzer_sys::fuzz_target;

fuzz_target!(
    init: seed_corpus(manifests().iter().map(|manifest| manifest.object.to_string().into_bytes())),
    |bytes: &[u8]| {
        let untyped = json_untyped(bytes);
        assert_eq!(json(bytes).is_ok(), untyped.is_ok());
        let Ok(read) = untyped else { return };
        let again = json_untyped(read.value.to_string().as_bytes()).expect("failed to decode the encoded JSON");
        assert_eq!(again.value, read.value);
        assert!(again.strict_errors.is_empty());
        let text = |key: &str| read.value[key].as_str().unwrap_or_default();
        let api_version = text("apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if let Some(schema) = Catalog::for_version(KubernetesVersion::DEFAULT).schema(group, version, text("kind")) {
            let typed = json_typed(bytes, &schema).expect("typed decoding rejected valid JSON");
            assert!(engenho_patch::prune::unknown_fields(&typed.value, &schema).is_empty());
        }
    }
);

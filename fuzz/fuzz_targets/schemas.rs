//! Fuzzes CRD schemas and custom resources. An accepted schema must validate any instance without a panic.
#![no_main]

use engenho_crd::{Definition, instance, table};
use engenho_features::{Features, KubernetesVersion};
use engenho_fuzz::{ignore_parser_panics, seed_corpus};
use engenho_validation::Validator;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

/// JSON arrays of the schema of `spec`, a new `spec`, and the old `spec` that it replaces.
const SEEDS: [&str; 10] = [
    r#"[{"type":"object","required":["a"],"properties":{"a":{"type":"string","pattern":"^a+$","maxLength":5,"default":"a"},"b":{"type":"integer","minimum":1,"multipleOf":2}}},{"a":"b","b":3,"c":1},{"a":"a"}]"#,
    r#"[{"type":"array","maxItems":3,"uniqueItems":false,"x-kubernetes-list-type":"set","items":{"type":"string","enum":["a","b"]}},["a","a","c"],["a"]]"#,
    r#"[{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["k"],"items":{"type":"object","required":["k"],"properties":{"k":{"type":"string"},"v":{"x-kubernetes-int-or-string":true}}}},[{"k":"a","v":1},{"k":"a","v":"1"}],[{"k":"a"}]]"#,
    r#"[{"type":"object","additionalProperties":{"type":"number","nullable":true}},{"a":1.5,"b":null,"c":"d"},{}]"#,
    r#"[{"type":"object","x-kubernetes-preserve-unknown-fields":true,"properties":{"a":{"type":"boolean"}}},{"a":true,"b":{"c":null}},{}]"#,
    r#"[{"type":"object","properties":{"a":{"type":"integer"},"b":{"type":"integer"}},"x-kubernetes-validations":[{"rule":"self.a <= self.b","message":"a is more","fieldPath":".a"},{"rule":"self.a >= oldSelf.a","messageExpression":"'less than ' + string(oldSelf.a)","reason":"FieldValueForbidden"}]},{"a":3,"b":2},{"a":4,"b":5}]"#,
    r#"[{"type":"object","properties":{"a":{"type":"integer"},"b":{"type":"integer"}},"oneOf":[{"required":["a"]},{"required":["b"]}],"not":{"required":["a","b"]}},{"a":1,"b":2},{"a":1}]"#,
    r#"[{"type":"object","x-kubernetes-embedded-resource":true,"x-kubernetes-preserve-unknown-fields":true},{"apiVersion":"v1","kind":"Pod","metadata":{"name":"A","labels":{"a":"b"}}},{}]"#,
    r#"[{"type":"string","format":"date-time"},"2024-02-30T00:00:00Z","2024-02-29T00:00:00Z"]"#,
    r#"[{"type":"array","maxItems":9,"items":{"type":"array","maxItems":9,"items":{"type":"string","maxLength":9,"format":"ipv4"}},"x-kubernetes-validations":[{"rule":"self.all(a, a.all(b, size(b) > 1))"}]},[["a"],["1.2.3.4"]],[]]"#,
];

fn definition(spec: &Value) -> Value {
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": {"type": "object", "properties": {"n": {"type": "integer"}}}}});
    let names = json!({"plural": "as", "singular": "a", "kind": "A", "listKind": "AList"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "as.g.example"},
        "spec": {"group": "g.example", "scope": "Namespaced", "names": names, "conversion": {"strategy": "None"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
                "subresources": {"status": {}}}]},
        "status": {"acceptedNames": names, "storedVersions": ["v1"], "conditions": [{"type": "Established", "status": "True"}]},
    })
}

fuzz_target!(
    init: {
        ignore_parser_panics();
        seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec()));
    },
    |bytes: &[u8]| {
        let Ok([spec, new, old]) = serde_json::from_slice::<[Value; 3]>(bytes) else { return };
        let crd = definition(&spec);
        let (group, plural) = ("apiextensions.k8s.io", "customresourcedefinitions");
        let features = Features::for_version(KubernetesVersion::DEFAULT);
        if !Validator::new(features).create(group, "v1", plural, &crd).is_empty() {
            return;
        }
        let compiled = Definition::compile(&crd, features.version()).expect("failed to compile a CRD with accepted names");
        assert_eq!(compiled.resources().len(), 1);
        let version = compiled.version("v1").expect("the CRD has no version v1");
        let object = |spec| json!({"apiVersion": "g.example/v1", "kind": "A", "metadata": {"name": "a"}, "spec": spec});
        let (mut new, mut old) = (object(new), object(old));
        for object in [&mut new, &mut old] {
            if version.decode(object, false).is_err() {
                return;
            }
            version.default(object);
        }
        let _ = instance::create(&compiled, version, &new);
        let _ = instance::update(&compiled, version, &new, &old);
        let _ = table::cells(&version.columns, &new, &|_| None);
        compiled.write(&mut new);
        let stored = new.clone();
        compiled.read(version, &mut new);
        compiled.write(&mut new);
        assert_eq!(new["spec"], stored["spec"], "spec changed in a storage round trip");
    }
);

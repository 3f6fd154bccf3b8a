//! Tests of container environment variables.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::settings::NodeSettings;

fn sources() -> Sources<'static> {
    let map = json!({"metadata": {"name": "map"}, "data": {"a": "map-a", "b.c": "map-b"}});
    let secret = json!({"metadata": {"name": "secret"}, "data": {"a": "c2VjcmV0", "raw": "//4="}});
    Sources {
        config_maps: BTreeMap::from([("map".to_owned(), Arc::new(serde_json::from_value(map).unwrap()))]),
        secrets: BTreeMap::from([("secret".to_owned(), Arc::new(serde_json::from_value(secret).unwrap()))]),
        granted: vec![
            ("DEVICE".to_owned(), "0".to_owned()),
            ("LAST".to_owned(), "device".to_owned()),
        ],
        ..Sources::default()
    }
}

fn made(container: Value, sources: &Sources<'_>) -> Result<Environment, String> {
    let mut container = container;
    container["name"] = "c".into();
    let container: Container = serde_json::from_value(container).unwrap();
    let pod = json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": []}});
    let pod = serde_json::from_value(pod).unwrap();
    let node = NodeSettings::new(engenho_features::Features::V1_34);
    let addresses = ["10.0.0.9".parse().unwrap()];
    environment(&PodContext::new(&pod, &node), &container, &addresses, sources).map_err(|error| error.to_string())
}

fn lines(environment: &Environment) -> Vec<String> {
    let line = |(name, value): (&str, &[u8])| format!("{name}={}", String::from_utf8_lossy(value));
    environment.iter().map(line).collect()
}

#[test]
fn variables_are_set_in_order_and_override() {
    let container = json!({
        "envFrom": [{"configMapRef": {"name": "map"}}, {"prefix": "S_", "secretRef": {"name": "secret"}},
            {"secretRef": {"name": "gone", "optional": true}}],
        "env": [
            {"name": "A", "value": "1"},
            {"name": "a", "value": "own $(A) $(a) $(b.c) $(LATER) $$(A)"},
            {"name": "LATER", "value": "x"},
            {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            {"name": "MAP", "valueFrom": {"configMapKeyRef": {"name": "map", "key": "a"}}},
            {"name": "NONE", "valueFrom": {"configMapKeyRef": {"name": "map", "key": "none", "optional": true}}},
            {"name": "LAST", "value": ""},
        ],
    });
    let all = made(container, &sources()).unwrap();
    assert_eq!(
        lines(&all),
        [
            "DEVICE=0",
            "LAST=",
            "a=own 1 map-a map-b $(LATER) $(A)",
            "b.c=map-b",
            "S_a=secret",
            "S_raw=\u{fffd}\u{fffd}",
            "A=1",
            "LATER=x",
            "IP=10.0.0.9",
            "MAP=map-a",
        ]
    );
    assert_eq!(all.get("S_raw"), Some(&[0xff, 0xfe][..]));
    assert_eq!(all.expand("$(A)$(NONE)", 8).unwrap(), b"1$(NONE)");
}

#[test]
fn service_variables_are_expandable_and_overridable() {
    let service = json!({"metadata": {"name": "web", "namespace": "ns"},
        "spec": {"clusterIP": "10.96.0.7", "ports": [{"port": 80}]}});
    let services = [Arc::new(serde_json::from_value(service).unwrap())];
    let sources = Sources {
        services: &services,
        ..Sources::default()
    };
    let env = json!([{"name": "URL", "value": "http://$(WEB_SERVICE_HOST)"}, {"name": "WEB_PORT", "value": "own"}]);
    let all = made(json!({ "env": env }), &sources).unwrap();
    assert_eq!(all.get("URL"), Some(&b"http://10.96.0.7"[..]));
    assert_eq!(all.get("WEB_PORT"), Some(&b"own"[..]));
    assert_eq!(all.get("WEB_SERVICE_PORT"), Some(&b"80"[..]));
}

#[test]
fn missing_source_is_named_in_the_error() {
    let table = [
        (
            json!({"envFrom": [{"configMapRef": {"name": "x"}}]}),
            "configmap \"x\" not found",
        ),
        (
            json!({"envFrom": [{"secretRef": {"name": "x"}}]}),
            "secret \"x\" not found",
        ),
        (
            json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "x", "key": "k"}}}]}),
            "secret \"x\" not found",
        ),
        (
            json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "secret", "key": "k"}}}]}),
            "couldn't find key k in Secret ns/secret",
        ),
        (
            json!({"env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "map", "key": "k"}}}]}),
            "couldn't find key k in ConfigMap ns/map",
        ),
        (
            json!({"env": [{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.gpu"}}}]}),
            "unsupported container resource : limits.gpu",
        ),
    ];
    for (container, expected) in table {
        assert_eq!(made(container, &sources()).unwrap_err(), expected);
    }
}

#[test]
fn referenced_lists_config_maps_and_secrets() {
    let container = json!({"name": "c",
        "envFrom": [{"configMapRef": {"name": "m1"}}, {"secretRef": {"name": "s1"}}],
        "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s2", "key": "k"}}},
            {"name": "B", "valueFrom": {"configMapKeyRef": {"name": "m1", "key": "k"}}}]});
    let all = referenced(&serde_json::from_value(container).unwrap());
    assert_eq!(all.config_maps, BTreeSet::from(["m1".to_owned()]));
    assert_eq!(all.secrets, BTreeSet::from(["s1".to_owned(), "s2".to_owned()]));
}

proptest! {
    #[test]
    fn variable_names_are_unique(names in prop::collection::vec("[A-D]{1,2}", 0..20)) {
        let env: Vec<Value> = names.iter().map(|name| json!({"name": name, "value": "$(A)$(B)"})).collect();
        let all = made(json!({ "env": env }), &Sources::default()).unwrap();
        let distinct: BTreeSet<&String> = names.iter().collect();
        prop_assert_eq!(all.iter().count(), distinct.len());
    }
}

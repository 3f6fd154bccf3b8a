//! Resource limits under pathological requests of 1 MiB, a third of the body limit. Each must get a response of at most
//! a few MiB in linear time. The tests measure CPU time, so load on the host does not matter; quadratic behaviour would
//! exceed the bound by hours.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_apiserver::body::full;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::it::custom::{DEFINITIONS, settle_definition};
use crate::it::harness::{World, create, request};

const BODY_BYTES: usize = (1 << 20) - 4096;
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const WORK_MAX: Duration = Duration::from_secs(120);

const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const THINGS: &str = "/apis/bounds.example.org/v1/namespaces/default/things";

/// Returns the CPU time of this thread, which runs the whole test. Falls back to wall-clock time without `schedstat`.
fn worked(since: Instant) -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanos = schedstat.and_then(|schedstat| schedstat.split(' ').next()?.parse().ok());
    nanos.map_or_else(|| since.elapsed(), Duration::from_nanos)
}

/// Sends a raw body and returns the status code and the start of the response.
async fn send_request(world: &World, method: &str, path: &str, kind: &str, body: impl Into<Bytes>) -> (u16, String) {
    let body = body.into();
    assert!(body.len() <= 3 << 20, "{path}: a body of {} bytes", body.len());
    let mut outgoing = request(method, path, kind, None);
    *outgoing.body_mut() = full(body);
    let begun = Instant::now();
    let before = worked(begun);
    let response = world.send(outgoing).await;
    let code = response.status().as_u16();
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let took = worked(begun) - before;
    assert!(took < WORK_MAX, "{method} {path}: {took:?}");
    assert!(
        bytes.len() < RESPONSE_BYTES_MAX,
        "{method} {path}: {} bytes",
        bytes.len()
    );
    let reply = String::from_utf8_lossy(&bytes[..bytes.len().min(4000)]).into_owned();
    assert!(!reply.contains("panic"), "{reply}");
    (code, reply)
}

/// Joins as many numbered items with commas as fit in `bytes`.
fn many(bytes: usize, mut item: impl FnMut(usize) -> String) -> String {
    let mut text = String::with_capacity(bytes);
    for number in 0.. {
        let next = item(number);
        if text.len() + next.len() + 1 > bytes {
            break;
        }
        if number > 0 {
            text.push(',');
        }
        text.push_str(&next);
    }
    text
}

fn map(metadata: &str) -> String {
    format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"m",{metadata}}}}}"#)
}

#[tokio::test]
async fn object_with_many_errors_is_handled_in_bounded_time() {
    let world = World::new().await;
    let bytes = BODY_BYTES - 200;
    let owner = |n: usize| format!(r#"{{"apiVersion":"v1","kind":"Pod","name":"p{n}","uid":"{n}","controller":true}}"#);
    for metadata in [
        format!(r#""labels":{{{}}}"#, many(bytes, |n| format!(r#""{n}-":"-""#))),
        format!(r#""annotations":{{{}}}"#, many(bytes, |n| format!(r#""{n}-":"""#))),
        format!(r#""finalizers":[{}]"#, many(bytes, |n| format!(r#""{n}""#))),
        format!(r#""ownerReferences":[{}]"#, many(bytes, owner)),
    ] {
        let (code, reply) = send_request(&world, "POST", MAPS, JSON, map(&metadata)).await;
        assert_eq!(code, 422, "{reply}");
    }
    // Unknown and duplicate fields below a long field name.
    let long = "n".repeat(BODY_BYTES / 2);
    let twice = many(BODY_BYTES / 2 - 200, |_| r#""a":"""#.to_owned());
    let body = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"m"}},"{long}":{{{twice}}}}}"#);
    let (code, reply) = send_request(&world, "POST", MAPS, JSON, body).await;
    assert_eq!(code, 201, "{reply}");
    let unknown = many(BODY_BYTES - 200, |n| format!(r#""{n}":0"#));
    let strict = format!("{MAPS}?fieldValidation=Strict");
    let body = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"n"}},{unknown}}}"#);
    assert_eq!(send_request(&world, "POST", &strict, JSON, body.clone()).await.0, 400);
    assert_eq!(send_request(&world, "POST", MAPS, JSON, body).await.0, 201);
}

#[tokio::test]
async fn expanding_yaml_and_protobuf_are_decoded_in_bounded_time() {
    let world = World::new().await;
    // "Billion laughs": nested lists of nine aliases each.
    let mut aliases = "a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned();
    for level in 1..12 {
        let below = vec![format!("*a{}", level - 1); 9].join(",");
        let _ = writeln!(aliases, "a{level}: &a{level} [{below}]");
    }
    assert_eq!(send_request(&world, "POST", MAPS, YAML, aliases).await.0, 400);
    let long = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(1 << 20),
        many(1 << 20, |_| "*a".to_owned())
    );
    assert_eq!(send_request(&world, "POST", MAPS, YAML, long).await.0, 400);
    for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
        let deep = open.repeat(BODY_BYTES / 6);
        assert_eq!(send_request(&world, "POST", MAPS, JSON, deep.clone()).await.0, 400);
        assert_eq!(send_request(&world, "POST", MAPS, YAML, deep + close).await.0, 400);
    }
    for line in [
        "- ",
        "? ",
        "a:\n",
        "'",
        "\"\\x41",
        "&a ",
        "!a ",
        "#\n",
        "%TAG ! !\n",
        "|\n ",
        "a: &a\n<<: *a\n",
        "\t",
    ] {
        send_request(&world, "POST", MAPS, YAML, line.repeat(BODY_BYTES / line.len())).await;
    }
    // A map with a million entries of two bytes each.
    let entries = [0x12, 0x00].repeat(0x0f_ffff);
    let head = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\xfe\xff\x7f";
    let body = [head.as_slice(), &entries].concat();
    send_request(&world, "POST", MAPS, "application/vnd.kubernetes.protobuf", body).await;
}

#[tokio::test]
async fn long_lists_are_patched_in_bounded_time() {
    let world = World::new().await;
    let finalizers = |from: usize, bytes| many(bytes, |n| format!(r#""a/{}""#, from + n));
    let stored = map(&format!(r#""finalizers":[{}]"#, finalizers(0, 1 << 20)));
    let (code, reply) = send_request(&world, "POST", MAPS, JSON, stored).await;
    assert_eq!(code, 201, "{reply}");
    let path = format!("{MAPS}/m");
    let dry = format!("{path}?dryRun=All");
    let later = finalizers(1_000_000, 1 << 20);
    let order = format!(r#""$setElementOrder/finalizers":[{later}]"#);
    let gone = format!(r#""$deleteFromPrimitiveList/finalizers":[{}]"#, finalizers(0, 1 << 20));
    for metadata in [format!(r#"{order},"finalizers":[{later}]"#), format!("{gone},{order}")] {
        let patch = format!(r#"{{"metadata":{{{metadata}}}}}"#);
        let (code, reply) = send_request(&world, "PATCH", &dry, STRATEGIC_PATCH, patch).await;
        assert_eq!(code, 200, "{reply}");
    }
    let owners = many(BODY_BYTES - 200, |n| {
        format!(r#"{{"uid":"{n}","apiVersion":"v1","kind":"A","name":"a"}}"#)
    });
    let patch = format!(r#"{{"metadata":{{"ownerReferences":[{owners}]}}}}"#);
    let (code, reply) = send_request(&world, "PATCH", &dry, STRATEGIC_PATCH, patch.clone()).await;
    assert_eq!(code, 200, "{reply}");
    let (code, reply) = send_request(&world, "PATCH", &dry, MERGE_PATCH, patch).await;
    assert_eq!(code, 200, "{reply}");
    let keep = many(BODY_BYTES - 200, |n| format!(r#""{n}""#));
    let patch = format!(r#"{{"metadata":{{"$retainKeys":[{keep}]}}}}"#);
    send_request(&world, "PATCH", &dry, STRATEGIC_PATCH, patch).await;
}

fn definition(schema: &Value) -> Value {
    let names = json!({"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.bounds.example.org"},
        "spec": {"group": "bounds.example.org", "scope": "Namespaced", "names": names, "versions": [
            {"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": schema}}},
                "additionalPrinterColumns": [
                    {"name": "A", "type": "string", "jsonPath": ".spec..a..b..c"},
                    {"name": "B", "type": "string", "jsonPath": ".spec.list[?(@=~\"(a?){500}a{500}\")]"},
                ]},
        ]},
    })
}

/// Returns a server with a Thing CRD whose `spec` has this schema.
async fn with_things(schema: Value) -> World {
    let world = World::new().await;
    create(&world, DEFINITIONS, definition(&schema)).await;
    settle_definition(&world, "bounds.example.org", "things").await;
    world
}

fn thing(spec: &str) -> String {
    format!(r#"{{"apiVersion":"bounds.example.org/v1","kind":"Thing","metadata":{{"name":"t"}},"spec":{spec}}}"#)
}

#[tokio::test]
async fn schemaless_values_are_patched_in_bounded_time() {
    let world = with_things(json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})).await;
    let stored = format!(r#"{{"list":[{}],"here":{{}}}}"#, many(1 << 20, |_| "0".to_owned()));
    let (code, reply) = send_request(&world, "POST", THINGS, JSON, thing(&stored)).await;
    assert_eq!(code, 201, "{reply}");
    let path = format!("{THINGS}/t");
    let dry = format!("{path}?dryRun=All");
    // Each operation shifts or copies the whole list.
    for operation in [
        r#"{"op":"add","path":"/spec/list/0","value":1}"#,
        r#"{"op":"remove","path":"/spec/list/0"}"#,
        r#"{"op":"move","from":"/spec/list","path":"/spec/list"}"#,
        r#"{"op":"copy","from":"/spec/list","path":"/spec/other"}"#,
    ] {
        let patch = format!("[{}]", vec![operation; 10_000].join(","));
        let (code, reply) = send_request(&world, "PATCH", &dry, JSON_PATCH, patch).await;
        assert_eq!(code, 422, "{reply}");
    }
    // Fields of another manager below a long field name.
    let long = "n".repeat(700_000);
    let fields = |value: u8| many(600_000, |n| format!(r#""{n}":{value}"#));
    // YAML needs the explicit key indicator for a key this long.
    let apply = |value| thing(&format!(r#"{{? "{long}" : {{{}}}}}"#, fields(value)));
    let by = |manager: &str| format!("{path}?fieldManager={manager}&force=false");
    let (code, reply) = send_request(&world, "PATCH", &by("a"), APPLY_PATCH, apply(1)).await;
    // With its managed fields, the object may exceed the store's size limit.
    assert!(matches!(code, 200 | 413 | 500), "{code} {reply}");
    send_request(&world, "PATCH", &by("b"), APPLY_PATCH, apply(2)).await;
    send_request(&world, "GET", THINGS, "application/json;as=Table", "").await;
}

#[tokio::test]
async fn expensive_schemas_are_validated_in_bounded_time() {
    let texts = |count: usize| (0..count).map(|n| format!("v{n}")).collect::<Vec<_>>();
    let list = |items: Value| json!({"type": "object", "properties": {"list": {"type": "array", "items": items}}});
    let any_of: Vec<Value> = texts(2_000)
        .iter()
        .map(|text| json!({"pattern": format!("^{text}$")}))
        .collect();
    for (schema, item) in [
        (list(json!({"type": "string", "enum": texts(20_000)})), r#""x""#),
        (list(json!({"type": "string", "anyOf": any_of})), r#""x""#),
        (
            list(json!({"type": "string", "pattern": "^(a?){500}a{500}$"})),
            r#""aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa""#,
        ),
        (
            list(json!({"type": "string", "pattern": "\\pL".repeat(300)})),
            r#""éééé""#,
        ),
        (list(json!({"type": "integer"})), r#""x""#),
    ] {
        let world = with_things(schema).await;
        let spec = format!(r#"{{"list":[{}]}}"#, many(BODY_BYTES - 300, |_| item.to_owned()));
        let (code, reply) = send_request(&world, "POST", THINGS, JSON, thing(&spec)).await;
        assert_eq!(code, 422, "{reply}");
    }
}

#[tokio::test]
async fn expensive_cel_rules_hit_the_cost_limit() {
    let rule = |rule: &str| json!({"type": "object", "properties": {"text": {"type": "string", "x-kubernetes-validations": [{"rule": rule}]}}});
    let text = format!(r#"{{"text":"{}"}}"#, "a".repeat(1 << 20));
    for condition in [
        "self.matches('(a?){500}a{500}b')",
        "self.findAll('.*b|a').size() < 3",
        "self.split('').map(x, self.split('')).size() < 3",
        "[1,2,3,4,5,6,7,8,9].all(a, [1,2,3,4,5,6,7,8,9].all(b, [1,2,3,4,5,6,7,8,9].all(c, self.contains('b'))))",
        "self.replace('a', self).size() < 3",
    ] {
        let world = World::new().await;
        let (code, reply) = world
            .call("POST", DEFINITIONS, Some(definition(&rule(condition))))
            .await;
        if code == 422 {
            // The rule's estimated cost exceeds the limit.
            continue;
        }
        assert_eq!(code, 201, "{reply}");
        settle_definition(&world, "bounds.example.org", "things").await;
        let (code, reply) = send_request(&world, "POST", THINGS, JSON, thing(&text)).await;
        assert_eq!(code, 422, "{reply}");
    }
}

#[tokio::test]
async fn large_crds_are_validated_in_bounded_time() {
    let world = World::new().await;
    let long = "n".repeat(BODY_BYTES / 2);
    let half = BODY_BYTES / 2 - 1000;
    let string = r#"{"type":"string"}"#;
    let fields = |bytes| many(bytes, |n| format!(r#""{n}":{string}"#));
    for schema in [
        format!(r#"{{"type":"object","properties":{{{}}}}}"#, fields(2 * half)),
        format!(
            r#"{{"type":"object","properties":{{"{long}":{{"type":"object","properties":{{{}}}}}}}}}"#,
            fields(half)
        ),
        format!(
            r#"{{"type":"object","properties":{{{}}}}}"#,
            many(2 * half, |n| format!(r#""{n}":{{"type":"x"}}"#))
        ),
        format!(r#"{{"type":"string","pattern":"{}"}}"#, r"\\pL".repeat(half / 2)),
        format!(
            r#"{{"type":"string","x-kubernetes-validations":[{}]}}"#,
            many(2 * half, |_| r#"{"rule":"true"}"#.to_owned())
        ),
        format!(
            r#"{{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":[{keys}],"items":{{"type":"object","required":[{keys}],"properties":{{"a":{string}}}}}}}"#,
            keys = many(half, |n| format!(r#""{n}""#)),
        ),
        format!(
            r#"{{"type":"string","anyOf":[{}]}}"#,
            many(2 * half, |_| r#"{"format":"x"}"#.to_owned())
        ),
    ] {
        let mut whole = definition(&json!("SCHEMA")).to_string();
        whole = whole.replace("\"SCHEMA\"", &schema);
        send_request(&world, "POST", &format!("{DEFINITIONS}?dryRun=All"), JSON, whole).await;
    }
}

#[tokio::test]
async fn long_label_selectors_are_matched_in_bounded_time() {
    let world = World::new().await;
    for number in 0..200 {
        let created = send_request(
            &world,
            "POST",
            MAPS,
            JSON,
            map("\"x\":0").replace("\"m\"", &format!("\"m{number}\"")),
        )
        .await;
        assert_eq!(created.0, 201, "{}", created.1);
    }
    for selector in [
        many(60_000, |n| format!("!a{n}")),
        format!("a+notin+({})", many(60_000, |n| format!("{n}"))),
    ] {
        let (code, reply) = send_request(&world, "GET", &format!("{MAPS}?labelSelector={selector}"), JSON, "").await;
        assert_eq!(code, 200, "{reply}");
    }
}

//! Transcoding of JSON text and framing of its result must equal the encoding of a decoded value.

use engenho_protobuf::{ListPart, frame_object, frame_watch_event};
use serde_json::{Value, json};

use crate::it::v1_34;

const PODS: [&str; 4] = [
    r#"{"kind":"Pod","apiVersion":"v1"}"#,
    r#"{"kind":"Pod","apiVersion":"v1","status":{"phase":"Running"},"unknown":[{}],"spec":{"nodeName":null,
        "volumes":[{"name":"a","configMap":{"name":"b","defaultMode":420}}],"containers":[{"name":"c\né",
        "resources":{"limits":{"cpu":"1","memory":"1Gi"}},"readinessProbe":{"httpGet":{"port":80}}}]},
        "metadata":{"name":"p","creationTimestamp":"2026-01-01T00:00:00Z","annotations":{"a\"":"","b":"x"},
        "managedFields":[{"fieldsV1":{"f:spec":{}},"manager":"m"}]}}"#,
    r#"{"kind":"Pod","apiVersion":"v1","metadata":{"labels":{"z":"1","a":null},"finalizers":[null]}}"#,
    r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"first","name":null,"labels":{}},"spec":{"containers":[]}}"#,
];

fn message(json: &str) -> Vec<u8> {
    v1_34().transcode("v1", "Pod", json.as_bytes()).unwrap()
}

#[test]
fn objects_and_events_equal_the_encoding_of_their_value() {
    for json in PODS {
        let value: Value = serde_json::from_str(json).unwrap();
        assert_eq!(
            Ok(frame_object("v1", "Pod", &message(json))),
            v1_34().encode(&value),
            "{json}"
        );
        let event = frame_watch_event("ADDED", "v1", "Pod", &message(json));
        assert_eq!(Ok(event), v1_34().encode_watch_event("ADDED", &value), "{json}");
    }
}

#[test]
fn lists_equal_the_encoding_of_their_value() {
    for pods in [&PODS[..], &[]] {
        let metadata = json!({"resourceVersion": "7", "continue": "x"});
        let items: Vec<Value> = pods.iter().map(|json| serde_json::from_str(json).unwrap()).collect();
        let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": metadata, "items": items});
        let (messages, mut out) = (pods.iter().map(|json| message(json)).collect(), Vec::new());
        let framed = v1_34().frame_list("v1", "PodList", &metadata, messages, |part| match part {
            ListPart::Framing(bytes) => out.extend_from_slice(bytes),
            ListPart::Item(item) => out.extend(item),
        });
        assert_eq!(framed.map(|()| out), v1_34().encode(&list));
    }
}

#[test]
fn text_that_is_not_an_object_of_the_kind_is_rejected() {
    for json in ["", "[]", r#"{"spec":{"containers":{}}}"#, r#"{"metadata":{"name":1}}"#] {
        assert_eq!(v1_34().transcode("v1", "Pod", json.as_bytes()), None, "{json}");
    }
    assert_eq!(v1_34().transcode("example.com/v1", "Widget", b"{}"), None);
}

//! Repair of lists and watches.

use std::convert::Infallible;

use bytes::Bytes;
use engenho_typed::response::{Framing, repair};
use futures_util::{FutureExt, StreamExt, stream};
use http::{Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use k8s_openapi::List;
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

const JSON: &str = "application/json";

/// Passes a body through in small chunks. A watch stays open, as a real one does.
fn received(uri: &str, media_type: &str, body: &str) -> String {
    let framing = Framing::of(&uri.parse().unwrap());
    let chunks = body.as_bytes().chunks(7).map(Bytes::copy_from_slice);
    let frames = stream::iter(chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk))));
    let frames = frames.chain(stream::pending().take(usize::from(framing == Framing::Watch)));
    let response = Response::builder().header(header::CONTENT_TYPE, media_type);
    let mut body = repair(framing, response.body(StreamBody::new(frames)).unwrap()).into_body();
    let mut out = Vec::new();
    while let Some(Some(frame)) = body.frame().now_or_never() {
        out.extend_from_slice(&frame.unwrap().into_data().unwrap());
    }
    String::from_utf8(out).unwrap()
}

fn service(name: &str, condition: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "status": {"conditions": [condition]}})
}

#[test]
fn a_condition_without_a_time_does_not_fail_the_list() {
    let items = [
        service("a", json!({"type": "T"})),
        service("b", json!({"lastTransitionTime": null})),
    ];
    let list = json!({"apiVersion": "v1", "kind": "ServiceList", "metadata": {}, "items": items}).to_string();
    assert!(serde_json::from_str::<List<Service>>(&list).is_err());
    let list: List<Service> = serde_json::from_str(&received("/api/v1/services", JSON, &list)).unwrap();
    assert_eq!(list.items.len(), 2);
}

#[test]
fn watch_events_are_repaired_as_they_arrive() {
    let event = |condition| json!({"type": "ADDED", "object": service("a", condition)});
    let fine = event(json!({"lastTransitionTime": "2024-01-01T00:00:00Z"}));
    let sent = format!("{}\nno JSON\n{fine}\n", event(json!({})));
    let repaired = event(json!({"lastTransitionTime": "0001-01-01T00:00:00Z"}));
    let expected = format!("{repaired}\nno JSON\n{fine}\n");
    assert_eq!(received("/api/v1/services?&watch=true", JSON, &sent), expected);
}

#[test]
fn other_responses_pass_unchanged() {
    let broken = service("a", json!({})).to_string();
    assert_eq!(received("/logs", "text/plain", &broken), broken);
    let custom = r#"{"kind": "Thing", "apiVersion": "example.test/v1", "spec": [null]}"#;
    assert_eq!(received("/apis/example.test/v1/things/a", JSON, custom), custom);
}

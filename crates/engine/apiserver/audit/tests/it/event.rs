//! The JSON form of audit events.

use engenho_audit::*;
use serde_json::json;

#[test]
fn event_json_matches_upstream() {
    let mut event = Event::received(Level::Metadata, "id".into(), "2024-01-01T00:00:00.000000Z".into());
    event.verb = "get".into();
    event.request_uri = "/api".into();
    event.user.username = "u".into();
    event.response_status = Some(ResponseStatus::code(200));
    let text = serde_json::to_string(&event).expect("JSON");
    assert_eq!(
        text,
        concat!(
            r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":"Metadata","auditID":"id","#,
            r#""stage":"RequestReceived","requestURI":"/api","verb":"get","user":{"username":"u"},"#,
            r#""responseStatus":{"metadata":{},"code":200},"#,
            r#""requestReceivedTimestamp":"2024-01-01T00:00:00.000000Z","#,
            r#""stageTimestamp":"2024-01-01T00:00:00.000000Z"}"#
        )
    );
}

#[test]
fn managed_fields_are_removed_from_objects_lists_and_tables() {
    let object = || json!({"metadata": {"name": "a", "managedFields": [{}]}});
    let bare = json!({"metadata": {"name": "a"}});
    assert_eq!(without_managed_fields(object()), bare);
    assert_eq!(
        without_managed_fields(json!({"items": [object()]})),
        json!({"items": [bare]})
    );
    assert_eq!(
        without_managed_fields(json!({"rows": [{"object": object()}]})),
        json!({"rows": [{"object": bare}]})
    );
    assert_eq!(without_managed_fields(json!(7)), json!(7));
}

//! Zero values: omitted, null or written, as the `omitempty` tags of upstream's Go types determine.

use serde_json::{Value, json};

use crate::it::harness::{World, create};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
const EVENTS: &str = "/api/v1/namespaces/default/events";

fn deployment() -> Value {
    let container = json!({"name": "c", "image": "i", "tty": false, "workingDir": "", "args": [],
        "ports": [{"containerPort": 80, "hostPort": 0, "protocol": ""}], "env": [{"name": "E", "value": ""}]});
    let template = json!({"metadata": {"labels": {"a": "b"}, "annotations": {}},
        "spec": {"containers": [container], "hostNetwork": false, "restartPolicy": ""}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d", "generateName": ""},
        "spec": {"replicas": 0, "paused": false, "minReadySeconds": 0,
            "selector": {"matchLabels": {"a": "b"}, "matchExpressions": []}, "template": template}})
}

fn owned(object: &Value) -> &Value {
    &object["metadata"]["managedFields"][0]["fieldsV1"]
}

#[tokio::test]
async fn omitempty_zero_values_are_omitted() {
    let w = World::new().await;
    let made = create(&w, DEPLOYMENTS, deployment()).await;
    let spec = &made["spec"];
    assert_eq!(spec["replicas"], 0);
    for field in ["paused", "minReadySeconds"] {
        assert!(spec.get(field).is_none(), "{field}");
        assert!(owned(&made)["f:spec"].get(format!("f:{field}")).is_none(), "{field}");
    }
    assert_eq!(spec["selector"], json!({"matchLabels": {"a": "b"}}));
    let container = &spec["template"]["spec"]["containers"][0];
    assert_eq!(container["env"], json!([{"name": "E"}]));
    assert_eq!(container["ports"], json!([{"containerPort": 80, "protocol": "TCP"}]));
    assert!(container.get("tty").is_none() && container.get("args").is_none());
    assert_eq!(spec["template"]["spec"]["restartPolicy"], "Always");

    // Neither the same object with its zero values nor a patch that adds more of them is a change.
    let path = format!("{DEPLOYMENTS}/d");
    let (code, same) = w.call("PUT", &path, Some(deployment())).await;
    assert_eq!((code, &same), (200, &made));
    let patch = json!({"spec": {"paused": false, "template": {"spec": {"hostPID": false, "tolerations": []}}}});
    let kind = "application/merge-patch+json";
    let (code, same) = w.call_typed("PATCH", &path, kind, Some(patch)).await;
    assert_eq!((code, &same), (200, &made));
}

#[tokio::test]
async fn fields_without_omitempty_are_always_written() {
    let w = World::new().await;
    let role = |rules: Value| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r"},
            "rules": rules})
    };
    let (code, made) = w.call("POST", ROLES, Some(role(json!([])))).await;
    assert_eq!((code, &made["rules"]), (201, &Value::Null));
    assert!(made.as_object().is_some_and(|role| role.contains_key("rules")));
    // The client sent an empty list for a field whose zero value is null, so it owns the field.
    assert_eq!(owned(&made), &json!({"f:rules": {}}));
    let (code, same) = w.call("PUT", &format!("{ROLES}/r"), Some(role(Value::Null))).await;
    let revision = |object: &Value| object["metadata"]["resourceVersion"].clone();
    assert_eq!((code, &revision(&same)), (200, &revision(&made)));

    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "reason": "Tried",
        "reportingInstance": "", "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}});
    let event = create(&w, EVENTS, event).await;
    assert_eq!(
        (&event["reportingComponent"], &event["reportingInstance"]),
        (&json!(""), &json!(""))
    );
    assert_eq!(owned(&event), &json!({"f:involvedObject": {}, "f:reason": {}}));
}

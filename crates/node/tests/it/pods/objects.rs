//! Builders of the Kubernetes objects that the tests create.

use engenho_harness::images::SERVER;
use serde_json::{Value, json};

/// Returns a test server pod with one container, `main`, and these arguments.
pub(crate) fn pod(name: &str, args: &[&str]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": spec(args),
    })
}

/// Returns a pod that runs a shell script once and fails at the first failing command. `container` and `spec` add
/// fields.
pub(crate) fn script(name: &str, script: &str, mut container: Value, mut spec: Value) -> Value {
    (container["name"], container["image"], container["command"]) =
        ("main".into(), SERVER.into(), json!(["sh", "-exc", script]));
    (spec["containers"], spec["restartPolicy"]) = (json!([container]), "Never".into());
    spec["terminationGracePeriodSeconds"] = 2.into();
    let mut pod = pod(name, &[]);
    pod["spec"] = spec;
    pod
}

/// Returns the spec of a test server pod, with a short termination grace period.
pub(crate) fn spec(args: &[&str]) -> Value {
    json!({
        "terminationGracePeriodSeconds": 2,
        "containers": [{"name": "main", "image": SERVER, "args": args}],
    })
}

/// Returns a Deployment of the test server.
pub(crate) fn deployment(name: &str, replicas: u32, spec: &Value) -> Value {
    let labels = json!({"app": name});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec},
        },
    })
}

/// Returns a Service with all ports of the test server.
pub(crate) fn service(name: &str, kind: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {
            "type": kind, "selector": {"app": name},
            "ports": [
                {"name": "http", "port": 80},
                {"name": "tcp", "port": 7000},
                {"name": "udp", "port": 7000, "protocol": "UDP"},
            ],
        },
    })
}

/// Returns the HTTP, TCP and UDP probe URLs for a host.
pub(crate) fn questions(host: &str) -> [String; 3] {
    [
        format!("http://{host}:80/"),
        format!("tcp://{host}:7000"),
        format!("udp://{host}:7000"),
    ]
}

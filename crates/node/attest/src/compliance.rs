//! The facts of a compliance scan that come from the API server: its objects, and its answers to probes.

use engenho_apimachinery::json::text;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use engenho_kensa::{Facts, PREFIXES, Probe};
use http::Method;
use serde_json::{Value, json};

/// The name of the objects in probes, which are dry runs.
const NAME: &str = "engenho-compliance-probe";

pub async fn observe(server: &Loopback) -> Result<Facts, Status> {
    let mut facts = Facts::default();
    for prefix in PREFIXES {
        for object in server.list(prefix)? {
            facts.findings.add(&object?);
            tokio::task::consume_budget().await;
        }
    }
    let (admin, kubelet) = (
        ("system:engenho:kensa", "system:masters"),
        ("system:node:engenho-kensa", "system:nodes"),
    );
    let object =
        |kind: &str, spec: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": NAME}, "spec": spec});
    let pod = object(
        "Pod",
        json!({"serviceAccountName": NAME, "containers": [{"name": NAME, "image": NAME}]}),
    );
    let service = object(
        "Service",
        json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 80}]}),
    );
    for (probe, user, path, sent) in [
        (
            Probe::MissingServiceAccount,
            admin,
            "/api/v1/namespaces/kube-system/pods",
            &pod,
        ),
        (
            Probe::MissingNamespace,
            admin,
            &format!("/api/v1/namespaces/{NAME}/services"),
            &service,
        ),
        (
            Probe::ExternalIps,
            admin,
            "/api/v1/namespaces/default/services",
            &service,
        ),
        (Probe::ForeignNode, kubelet, "/api/v1/nodes", &object("Node", json!({}))),
        (Probe::Profiling, admin, "/debug/pprof/", &Value::Null),
    ] {
        let method = if sent.is_null() { Method::GET } else { Method::POST };
        let (code, answer) = server
            .request(user, method, &format!("{path}?dryRun=All"), sent)
            .await?;
        facts.probes.insert(probe, (code, text(&answer["message"]).to_owned()));
    }
    Ok(facts)
}

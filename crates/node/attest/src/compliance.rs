//! Compliance scans. Their facts are the API server's objects, its answers to probes, and each member's settings.

use engenho_apimachinery::json::text;
use engenho_apimachinery::time;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use engenho_kensa::{Facts, MemberFacts, PREFIXES, Probe, Report};
use futures_util::future::join_all;
use http::Method;
use revoada::Member;
use revoada_core::MemberId;
use serde_json::{Value, json};

/// The name of the objects in probes, which are dry runs.
const NAME: &str = "engenho-compliance-probe";

/// Runs a scan. `member_name` returns a member's name in the report, and `member_facts` asks it for its facts.
pub(crate) async fn scan<F: Future<Output = anyhow::Result<MemberFacts>>>(
    member: &Member,
    server: &Loopback,
    member_name: impl Fn(MemberId) -> String,
    member_facts: impl Fn(MemberId) -> F,
) -> Result<Report, Status> {
    let mut facts = observe(server).await?;
    let mut asking = Vec::new();
    for id in member.membership_view().members() {
        let (name, answer) = (member_name(id), member_facts(id));
        asking.push(async move { (name, answer.await.map_err(|error| error.to_string())) });
    }
    facts.members = join_all(asking).await.into_iter().collect();
    Ok(Report::new(
        &facts,
        member.cluster().to_string(),
        time::seconds(server.now_unix_ms()),
    ))
}

async fn observe(server: &Loopback) -> Result<Facts, Status> {
    let mut facts = Facts::default();
    let cluster = server.options().features.version();
    for prefix in PREFIXES {
        for object in server.list(prefix)? {
            facts.findings.observe(cluster, &object?);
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

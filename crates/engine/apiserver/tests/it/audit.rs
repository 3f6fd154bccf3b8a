//! Audit events: levels, stages and failed authentication.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::{AuditLog, AuditPolicy, BearerToken, Body, Observers, Options, Rotation, audit_chain, body};
use http::Request;
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};

use crate::it::harness::{World, config_map, create, request, user};
use crate::it::listener::{NoReplica, observed_listener};

const CMS: &str = "/api/v1/namespaces/default/configmaps";

const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, nonResourceURLs: ['/healthz*', /version]}
- {level: Metadata, resources: [{group: '', resources: [secrets]}]}
- {level: RequestResponse, resources: [{group: '', resources: [configmaps]}], omitManagedFields: true}
- {level: Request, verbs: [create], omitStages: []}
";

pub(crate) async fn audited(dir: &Path) -> (World, Arc<AuditLog>) {
    let policy = AuditPolicy::parse(POLICY).expect("a policy");
    let log = AuditLog::open(policy, dir, Rotation::default()).expect("open succeeds");
    let observers = Observers {
        audit: Some(log.clone()),
        ..Observers::default()
    };
    (
        World::observed(Options::new(engenho_features::Features::V1_34), observers).await,
        log,
    )
}

/// Closes the log, verifies its hash chain and returns its events.
pub(crate) fn events(dir: &Path, log: &AuditLog) -> Vec<Value> {
    log.close();
    let mut verifier = audit_chain::Verifier::default();
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let bytes = std::fs::read(entry.expect("an entry").path()).expect("a file");
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            verifier.line(line).expect("a valid hash chain");
            found.push(serde_json::from_slice(line).expect("JSON"));
        }
    }
    found
}

#[tokio::test]
async fn admission_annotations_have_the_field_order_of_upstream() {
    let dir = tempfile::tempdir().expect("a directory");
    let (w, log) = audited(dir.path()).await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "false", "message": "no"}]});
    let binding = json!({"policyName": "p", "validationActions": ["Audit"]});
    for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
        let object = json!({"metadata": {"name": "p"}, "spec": spec});
        create(&w, &path, object).await;
    }
    create(&w, CMS, config_map("a")).await;
    let event = events(dir.path(), &log).pop().expect("an event");
    assert_eq!(
        event["annotations"]["validation.policy.admission.k8s.io/validation_failure"],
        r#"[{"message":"no","policy":"p","binding":"p","expressionIndex":0,"validationActions":["Audit"]}]"#
    );
}

#[tokio::test]
async fn slow_request_has_latency_annotations() {
    let dir = tempfile::tempdir().expect("a directory");
    let (w, log) = audited(dir.path()).await;
    let mut slow = request("POST", CMS, "application/json", None);
    *slow.body_mut() = body::boxed(StreamBody::new(futures_util::stream::once(async {
        tokio::time::sleep(Duration::from_millis(510)).await;
        Ok::<_, std::io::Error>(Frame::data(bytes::Bytes::from(config_map("a").to_string())))
    })));
    assert_eq!(w.send(slow).await.status(), 201);
    let event = events(dir.path(), &log).pop().expect("an event");
    let nanos = |layer: &str| {
        let text = event["annotations"][format!("apiserver.latency.k8s.io/{layer}")].as_str();
        text.and_then(engenho_apimachinery::duration::parse).expect(layer)
    };
    assert!(nanos("total") >= 510_000_000 + nanos("authorization"), "{event}");
}

#[tokio::test]
async fn events_have_the_level_that_the_policy_selects() {
    let dir = tempfile::tempdir().expect("a directory");
    let (w, log) = audited(dir.path()).await;
    create(&w, CMS, config_map("a")).await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": {"k": "c2VjcmV0"}});
    create(&w, "/api/v1/namespaces/default/secrets", secret).await;
    let patch = json!({"data": {"k": "w"}});
    let kind = "application/merge-patch+json";
    assert_eq!(
        w.call_typed("PATCH", &format!("{CMS}/a"), kind, Some(patch.clone()))
            .await
            .0,
        200
    );
    w.call("GET", "/version", None).await;
    assert_eq!(w.call("GET", &format!("{CMS}/none"), None).await.0, 404);
    let mut eve = request("GET", &format!("{CMS}/a"), "", None);
    eve.extensions_mut().insert(user("eve", &[]));
    eve.headers_mut().insert("audit-id", "chosen".parse().expect("a value"));
    let response = w.send(eve).await;
    assert_eq!(
        (response.status().as_u16(), &response.headers()["audit-id"]),
        (403, &"chosen".parse().expect("a value"))
    );
    let mut as_bob = request("GET", CMS, "", None);
    as_bob
        .headers_mut()
        .insert("impersonate-user", "bob".parse().expect("a value"));
    assert_eq!(w.send(as_bob).await.status(), 403);

    let all = events(dir.path(), &log);
    let stages = |verb: &str, resource: &str| -> Vec<&Value> {
        let matches = |e: &&Value| e["verb"] == verb && e["objectRef"]["resource"] == resource;
        all.iter().filter(matches).collect()
    };
    assert!(
        all.iter()
            .all(|e| e["kind"] == "Event" && e["apiVersion"] == "audit.k8s.io/v1")
    );
    let created = stages("create", "configmaps");
    assert_eq!(created.len(), 1, "{created:?}");
    let event = created[0];
    assert_eq!(
        (&event["stage"], &event["level"]),
        (&json!("ResponseComplete"), &json!("RequestResponse"))
    );
    assert_eq!(event["objectRef"]["name"], "a");
    assert_eq!(event["requestObject"]["data"]["k"], "v");
    assert_eq!(event["responseObject"]["metadata"]["name"], "a");
    assert_eq!(event["responseObject"]["metadata"].get("managedFields"), None);
    assert_eq!(event["responseStatus"], json!({"metadata": {}, "code": 201}));
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "allow");
    assert_eq!(event["user"]["username"], "admin");
    let secrets = stages("create", "secrets");
    assert_eq!(secrets.len(), 1);
    assert_eq!(secrets[0]["objectRef"]["name"], "s");
    assert!(!secrets[0].to_string().contains("c2VjcmV0"), "a secret is in the log");
    assert_eq!(stages("patch", "configmaps")[0]["requestObject"], patch);
    let got = stages("get", "configmaps");
    assert_eq!(got[0]["responseStatus"]["reason"], "NotFound");
    assert_eq!(got[0]["responseStatus"]["code"], 404);
    assert_eq!(got[1]["auditID"], "chosen");
    assert_eq!(got[1]["annotations"]["authorization.k8s.io/decision"], "forbid");
    let listed = stages("list", "configmaps");
    assert_eq!(listed[0]["impersonatedUser"]["username"], "bob");
    assert_eq!(listed[0]["user"]["username"], "admin");
    assert!(!all.iter().any(|e| e["requestURI"] == "/version"));
}

#[tokio::test]
async fn watch_is_audited_at_response_started_and_complete() {
    let dir = tempfile::tempdir().expect("a directory");
    let (w, log) = audited(dir.path()).await;
    let response = w.send(request("GET", &format!("{CMS}?watch=1"), "", None)).await;
    assert_eq!(response.status(), 200);
    drop(response);
    let all = events(dir.path(), &log);
    let stages: Vec<&Value> = all
        .iter()
        .filter(|e| e["verb"] == "watch")
        .map(|e| &e["stage"])
        .collect();
    assert_eq!(stages, ["ResponseStarted", "ResponseComplete"]);
}

/// Asserts that the log holds exactly one event, of a failed authentication.
fn refusal(dir: &Path, log: &AuditLog, attempted: &str) {
    let all = events(dir, log);
    assert_eq!(all.len(), 1);
    assert_eq!(all[0]["stage"], "ResponseStarted");
    assert_eq!(all[0]["sourceIPs"], json!(["10.1.2.3"]));
    let message = format!("Authentication failed, attempted: {attempted}");
    let status = json!({"metadata": {}, "message": message, "code": 401});
    assert_eq!(all[0]["responseStatus"], status);
}

fn from_elsewhere() -> Request<Body> {
    let mut request = request("GET", CMS, "", None);
    *request.extensions_mut() = http::Extensions::new();
    request
        .headers_mut()
        .insert("x-forwarded-for", "10.1.2.3".parse().expect("a value"));
    request
}

#[tokio::test]
async fn invalid_token_is_audited() {
    let dir = tempfile::tempdir().expect("a directory");
    let (w, log) = audited(dir.path()).await;
    let mut wrong = from_elsewhere();
    wrong
        .extensions_mut()
        .insert(BearerToken::new("nonsense").expect("a token"));
    assert_eq!(w.send(wrong).await.status(), 401);
    refusal(dir.path(), &log, "bearer");
}

#[tokio::test]
async fn invalid_credentials_are_audited_by_the_listener() {
    let dir = tempfile::tempdir().expect("a directory");
    let policy = AuditPolicy::parse("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}");
    let log = AuditLog::open(policy.expect("a policy"), dir.path(), Rotation::default()).expect("open succeeds");
    let observers = Observers {
        audit: Some(log.clone()),
        ..Observers::default()
    };
    let (listener, _) = observed_listener(Arc::new(NoReplica), observers);
    let mut wrong = from_elsewhere();
    wrong
        .headers_mut()
        .insert("authorization", "Basic bm9ib2R5".parse().expect("a value"));
    assert_eq!(listener.handle(wrong, None).await.status(), 401);
    refusal(dir.path(), &log, "basic");
}

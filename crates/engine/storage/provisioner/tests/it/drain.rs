//! The guard of `kubectl drain`.

use engenho_apiserver::{Identity, body};
use engenho_volume_api::{ALLOW_RESTART, PATH};
use serde_json::{Value, json};

use crate::it::world::{CLAIMS, Cluster, PODS, size};

const SYSTEM_PODS: &str = "/api/v1/namespaces/kube-system/pods";
const GUARD: &str = "last-copy-n1";

impl Cluster {
    async fn set_ready(&self, node: &str, status: &str) {
        let ready = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
        self.patch("/api/v1/nodes", &format!("{node}/status"), ready).await;
    }

    pub(crate) async fn cordon(&self, node: &str, is_cordoned: bool) {
        self.patch("/api/v1/nodes", node, json!({"spec": {"unschedulable": is_cordoned}}))
            .await;
    }

    /// Sends a request that must succeed, and returns its API warnings.
    async fn warnings(&self, method: &str, path: &str, sent: &Value) -> String {
        let identity = Identity {
            user: "admin".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        };
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = http::Request::builder().method(method).uri(path).extension(identity);
        let request = request.header("content-type", format!("application/{format}"));
        let response = self
            .world
            .api
            .handle(request.body(body::full(sent.to_string())).unwrap())
            .await;
        assert!(response.status().is_success(), "{}", response.status());
        let warnings = response.headers().get_all("warning").iter();
        warnings.map(|text| text.to_str().unwrap()).collect()
    }

    /// Returns the status code and the message of an eviction that changes nothing.
    async fn try_eviction(&self, path: &str, name: &str) -> (u16, String) {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        let path = format!("{path}/{name}/eviction?dryRun=All");
        let (code, answer) = self.world.send("POST", &path, eviction).await;
        (code, answer["message"].as_str().unwrap_or_default().to_owned())
    }
}

/// Returns a cluster whose claim `c` has copies on n1 and on the stopped n2, and the name of its volume.
async fn degraded() -> (Cluster, String) {
    let mut cluster = Cluster::new().await;
    let account = json!({"metadata": {"name": "default"}});
    cluster
        .world
        .create("/api/v1/namespaces/kube-system/serviceaccounts", account)
        .await;
    for node in ["n1", "n2", "n3"] {
        cluster.set_ready(node, "True").await;
    }
    cluster.cordon("n3", true).await;
    let name = cluster.claim("c", "replicated", json!({})).await.unwrap();
    cluster.claim("single", "sized", json!({})).await.unwrap();
    assert_eq!(cluster.list(SYSTEM_PODS).await, Vec::<Value>::new());
    cluster.stop("n2", true).await;
    cluster.set_ready("n2", "Unknown").await;
    (cluster, name)
}

#[tokio::test(start_paused = true)]
async fn drain_waits_until_another_copy_is_in_sync() {
    let (mut cluster, _) = degraded().await;
    let guard = cluster.get(SYSTEM_PODS, GUARD).await;
    assert!(
        guard["spec"]["nodeName"] == "n1" && guard["status"]["phase"] == "Succeeded",
        "{guard}"
    );
    cluster.pod("user", "n1", &["c"], |_| {}).await;
    cluster.pod("other", "n1", &["single"], |_| {}).await;
    assert_eq!(cluster.try_eviction(PODS, "user").await.0, 201);
    cluster.cordon("n1", true).await;
    for (path, pod) in [(SYSTEM_PODS, GUARD), (PODS, "user")] {
        let (code, message) = cluster.try_eviction(path, pod).await;
        assert!(
            code == 429 && message.contains("last good copy of default/c;"),
            "{code} {message}"
        );
    }
    assert_eq!(cluster.try_eviction(PODS, "other").await.0, 201);
    cluster.delete(SYSTEM_PODS, GUARD).await;
    assert_eq!(cluster.try_eviction(SYSTEM_PODS, GUARD).await.0, 429);
    cluster.stop("", false).await;
    cluster.set_ready("n2", "True").await;
    assert!(!cluster.get(SYSTEM_PODS, GUARD).await.is_object());
    assert_eq!(cluster.try_eviction(PODS, "user").await.0, 201);
}

#[tokio::test(start_paused = true)]
async fn second_drain_does_not_count_on_the_copy_of_the_first() {
    let (mut cluster, _) = degraded().await;
    cluster.stop("", false).await;
    cluster.set_ready("n2", "True").await;
    cluster.cordon("n2", true).await;
    cluster.pass(16).await;
    assert_eq!(cluster.list(SYSTEM_PODS).await.len(), 1);
    cluster.cordon("n1", true).await;
    assert_eq!(cluster.try_eviction(SYSTEM_PODS, GUARD).await.0, 429);
    cluster.cordon("n2", false).await;
    assert!(!cluster.get(SYSTEM_PODS, GUARD).await.is_object());
}

#[tokio::test(start_paused = true)]
async fn cordon_holds_a_drain_until_a_recent_loss_would_be_known() {
    for loses_copy in [false, true] {
        let (mut cluster, _) = degraded().await;
        cluster.stop("", false).await;
        cluster.set_ready("n2", "True").await;
        let cordon = json!({"spec": {"unschedulable": true}});
        cluster.warnings("PATCH", "/api/v1/nodes/n1?dryRun=All", &cordon).await;
        assert!(!cluster.get(SYSTEM_PODS, GUARD).await.is_object());
        cluster.warnings("PATCH", "/api/v1/nodes/n1", &cordon).await;
        let guard = cluster.get(SYSTEM_PODS, GUARD).await;
        assert!(
            guard["spec"]["nodeName"] == "n1" && guard["status"]["phase"] == "Succeeded",
            "{guard}"
        );
        cluster.pass(10).await;
        let (code, message) = cluster.try_eviction(SYSTEM_PODS, GUARD).await;
        assert!(code == 429 && message.contains("checking"), "{code} {message}");
        if loses_copy {
            cluster.set_ready("n2", "Unknown").await;
        }
        cluster.pass(6).await;
        let expected = if loses_copy { 429 } else { 404 };
        assert_eq!(cluster.try_eviction(SYSTEM_PODS, GUARD).await.0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn simultaneous_drains_both_wait() {
    let (mut cluster, _) = degraded().await;
    cluster.stop("", false).await;
    cluster.set_ready("n2", "True").await;
    let cordon = json!({"spec": {"unschedulable": true}});
    let drain = async |node: &str| {
        let path = format!("/api/v1/nodes/{node}");
        cluster.warnings("PATCH", &path, &cordon).await;
        cluster.try_eviction(SYSTEM_PODS, &format!("last-copy-{node}")).await.0
    };
    assert_eq!(tokio::join!(drain("n1"), drain("n2")), (429, 429));
    cluster.pass(16).await;
    assert_eq!(tokio::join!(drain("n1"), drain("n2")), (429, 429));
}

#[tokio::test(start_paused = true)]
async fn cordon_warns_if_a_quota_refuses_the_guard() {
    let (cluster, _) = degraded().await;
    let path = "/api/v1/namespaces/kube-system/resourcequotas";
    let none = json!({"pods": "0"});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": none}});
    cluster.world.create(path, quota).await;
    let status = json!({"status": {"hard": none, "used": none}});
    cluster.patch(path, "q/status", status).await;
    cluster.delete(SYSTEM_PODS, GUARD).await;
    let cordon = json!({"spec": {"unschedulable": true}});
    let warnings = cluster.warnings("PATCH", "/api/v1/nodes/n1", &cordon).await;
    assert!(warnings.contains("default/c"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn drain_does_not_wait_for_an_exempt_volume_or_a_dead_node() {
    let (cluster, name) = degraded().await;
    cluster.pod("user", "n1", &["c"], |_| {}).await;
    cluster.cordon("n1", true).await;
    for (allow, ready, waits) in [
        ("true", "True", false),
        ("false", "False", true),
        ("false", "Unknown", false),
    ] {
        cluster
            .patch(
                PATH,
                &name,
                json!({"metadata": {"annotations": {ALLOW_RESTART: allow}}}),
            )
            .await;
        cluster.set_ready("n1", ready).await;
        assert_eq!(
            cluster.get(SYSTEM_PODS, GUARD).await.is_object(),
            waits,
            "{allow} {ready}"
        );
        assert_eq!(
            cluster.try_eviction(PODS, "user").await.0 == 429,
            waits,
            "{allow} {ready}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cordon_and_shared_claim_get_api_warnings() {
    let (cluster, _) = degraded().await;
    let cordon = json!({"spec": {"unschedulable": true}});
    let warnings = cluster.warnings("PATCH", "/api/v1/nodes/n1", &cordon).await;
    assert!(
        warnings.contains("only good copy of default/single, which"),
        "{warnings}"
    );
    assert_eq!(cluster.warnings("PATCH", "/api/v1/nodes/n1", &cordon).await, "");
    for (name, class, warns) in [("ours", "replicated", true), ("foreign", "nfs", false)] {
        let claim = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteMany"],
            "storageClassName": class, "resources": size("1Gi")}});
        let warnings = cluster.warnings("POST", CLAIMS, &claim).await;
        assert_eq!(warnings.contains("run on one node"), warns, "{warnings}");
    }
}

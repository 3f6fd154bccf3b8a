//! The resource metrics API (`metrics.k8s.io`), against mock kubelets.

use std::sync::Arc;

use async_trait::async_trait;
use engenho_apiserver::body::{Body, full};
use engenho_apiserver::outbound::{Destination, Outbound, OutboundError};
use engenho_apiserver::{ApiServer, Deps, Identity, Options};
use engenho_features::{Features, KubernetesVersion};
use engenho_store::StoreClient;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::it::harness::{World, create, deps, read, request};

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// Egress dialer that stands in for the kubelets of all nodes. Each reports two pods.
#[derive(Default)]
struct Kubelets {
    calls: Mutex<Vec<String>>,
}

#[async_trait]
impl Outbound for Kubelets {
    async fn send(&self, to: &Destination, request: Request<Body>) -> Result<Response<Body>, OutboundError> {
        let node = to.node.clone().expect("only kubelets are called");
        assert_eq!(request.uri().path(), "/stats/summary");
        self.calls.lock().push(node.clone());
        if node == "deaf" {
            return Err(OutboundError::Closed);
        }
        let cpu = json!({"time": "2023-11-14T22:13:10Z", "usageNanoCores": 250_000_000});
        let memory = json!({"workingSetBytes": 1 << 20});
        let pod = |name: String| {
            let containers = ["a", "b"].map(|name| json!({"name": name, "cpu": cpu, "memory": memory}));
            json!({"podRef": {"name": name, "namespace": "default", "uid": "u"}, "containers": containers})
        };
        let pods = [pod(format!("{node}-x")), pod(format!("{node}-y"))];
        let summary = json!({"node": {"nodeName": node, "cpu": cpu, "memory": memory}, "pods": pods});
        Ok(Response::new(full(summary.to_string())))
    }
}

struct Cluster {
    world: World,
    api: ApiServer,
    kubelets: Arc<Kubelets>,
}

impl Cluster {
    /// Creates four nodes. The Ready condition of `silent` is Unknown, and the kubelet of `deaf` drops connections.
    async fn new() -> Self {
        Self::with_features(Features::V1_34).await
    }

    async fn with_features(features: Features) -> Self {
        let world = World::new().await;
        for name in ["n1", "n2", "deaf", "silent"] {
            let node =
                json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"which": name}}});
            create(&world, "/api/v1/nodes", node).await;
            let path = format!("/api/v1/nodes/{name}");
            let (_, mut node) = world.call("GET", &path, None).await;
            let ready = if name == "silent" { "Unknown" } else { "True" };
            node["status"] = json!({"addresses": [{"type": "InternalIP", "address": "10.9.0.1"}],
                "conditions": [{"type": "Ready", "status": ready}]});
            assert_eq!(world.call("PUT", &format!("{path}/status"), Some(node)).await.0, 200);
        }
        for (name, node) in [
            ("n1-x", "n1"),
            ("n2-x", "n2"),
            ("n2-y", "n2"),
            ("new", "n1"),
            ("lost", "deaf"),
        ] {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"on": node}},
                "spec": {"nodeName": node, "containers": [{"name": "a", "image": "i"}]}});
            create(&world, "/api/v1/namespaces/default/pods", pod).await;
        }
        let kubelets = Arc::new(Kubelets::default());
        let client = StoreClient::new(world.store.clone(), world.consensus.clone());
        let api = ApiServer::new(Deps {
            outbound: Some(kubelets.clone()),
            ..deps(client, Options::new(features))
        });
        Self { world, api, kubelets }
    }

    async fn send_request(&self, path: &str, accept: &str) -> (u16, Value) {
        self.send_request_as(None, path, accept).await
    }

    async fn send_request_as(&self, user: Option<Identity>, path: &str, accept: &str) -> (u16, Value) {
        let mut request = request("GET", path, "application/json", None);
        let accept = accept.parse().expect("a value");
        request.headers_mut().insert("accept", accept);
        if let Some(user) = user {
            request.extensions_mut().insert(user);
        }
        read(self.api.handle(request).await).await
    }

    /// Returns the names in a list response.
    async fn names(&self, path: &str) -> Vec<String> {
        let (code, list) = self
            .send_request(&format!("{METRICS}/{path}"), "application/json")
            .await;
        assert_eq!(code, 200, "{list}");
        let items = list["items"].as_array().expect("items").iter();
        let names = items.map(|item| item["metadata"]["name"].as_str().expect("a name").to_owned());
        names.collect()
    }
}

#[tokio::test]
async fn requests_share_one_fetch_per_kubelet() {
    let cluster = Cluster::new().await;
    assert_eq!(cluster.names("nodes").await, ["n1", "n2"]);
    assert_eq!(cluster.names("nodes?labelSelector=which%3Dn2").await, ["n2"]);
    assert_eq!(cluster.names("pods").await, ["n1-x", "n2-x", "n2-y"]);
    assert_eq!(
        cluster.names("namespaces/default/pods?labelSelector=on%3Dn2").await,
        ["n2-x", "n2-y"]
    );
    assert_eq!(
        cluster
            .names("namespaces/default/pods?fieldSelector=metadata.name%3Dn2-x")
            .await,
        ["n2-x"]
    );
    assert!(cluster.names("namespaces/other/pods").await.is_empty());
    let mut calls = cluster.kubelets.calls.lock().clone();
    calls.sort();
    // A closed connection is retried once.
    assert_eq!(calls, ["deaf", "deaf", "n1", "n2"]);
}

#[tokio::test]
async fn metrics_are_served_as_objects_and_tables() {
    let cluster = Cluster::new().await;
    let pods = format!("{METRICS}/namespaces/default/pods");
    let (code, pod) = cluster.send_request(&format!("{pods}/n1-x"), "application/json").await;
    let usage = json!({"cpu": "250m", "memory": "1Mi"});
    let metadata = json!({"name": "n1-x", "namespace": "default", "labels": {"on": "n1"},
        "creationTimestamp": "2023-11-14T22:13:20Z"});
    let expected = json!({"kind": "PodMetrics", "apiVersion": "metrics.k8s.io/v1beta1", "metadata": metadata,
        "timestamp": "2023-11-14T22:13:10Z", "window": "10s",
        "containers": [{"name": "a", "usage": usage}, {"name": "b", "usage": usage}]});
    assert_eq!((code, pod), (200, expected));
    let (_, list) = cluster
        .send_request(&pods, "application/vnd.kubernetes.protobuf,application/json")
        .await;
    assert_eq!(list["kind"], "PodMetricsList");
    assert_eq!(list["items"][0].get("kind"), None);

    let (_, table) = cluster.send_request(&pods, TABLE).await;
    assert_eq!(table["columnDefinitions"][1]["name"], "cpu");
    assert_eq!(table["rows"][0]["cells"], json!(["n1-x", "500m", "2Mi", "10s"]));
    assert_eq!(table["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    let (_, table) = cluster.send_request(&format!("{METRICS}/nodes/n2"), TABLE).await;
    assert_eq!(table["rows"][0]["cells"], json!(["n2", "250m", "1Mi", "10s"]));

    let refused = [
        (
            format!("{pods}/new"),
            404,
            "podmetrics.metrics.k8s.io \"default/new\" not found",
        ),
        (format!("{pods}/gone"), 404, "pods \"gone\" not found"),
        (
            format!("{METRICS}/nodes/deaf"),
            404,
            "nodemetrics.metrics.k8s.io \"deaf\" not found",
        ),
        (
            format!("{pods}?watch=true"),
            405,
            "the server does not allow this method on the requested resource",
        ),
    ];
    for (path, code, message) in refused {
        let (reply, status) = cluster.send_request(&path, "application/json").await;
        assert_eq!((reply, status["message"].as_str()), (code, Some(message)), "{path}");
    }
}

#[tokio::test]
async fn built_in_api_is_served_until_an_api_service_replaces_it() {
    let cluster = Cluster::new().await;
    let (_, group) = cluster.send_request("/apis/metrics.k8s.io", "application/json").await;
    assert_eq!(group["preferredVersion"]["groupVersion"], "metrics.k8s.io/v1beta1");
    let (_, list) = cluster.send_request(METRICS, "application/json").await;
    let pods =
        json!({"name": "pods", "singularName": "", "namespaced": true, "kind": "PodMetrics", "verbs": ["get", "list"]});
    assert_eq!(list["resources"][1], pods);
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let (_, all) = cluster.send_request("/apis", aggregated).await;
    let groups = all["items"].as_array().expect("items");
    assert!(groups.iter().any(|group| group["metadata"]["name"] == "metrics.k8s.io"));
    let (code, _) = cluster
        .send_request("/openapi/v3/apis/metrics.k8s.io/v1beta1", "application/json")
        .await;
    assert_eq!(code, 200);

    let nobody = Identity {
        user: "ann".into(),
        ..Identity::default()
    };
    let (code, _) = cluster
        .send_request_as(Some(nobody), &format!("{METRICS}/nodes"), "application/json")
        .await;
    assert_eq!(code, 403);

    let elsewhere = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1beta1.metrics.k8s.io"},
        "spec": {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"name": "metrics-server", "namespace": "kube-system"}, "insecureSkipTLSVerify": true}});
    let services = "/apis/apiregistration.k8s.io/v1/apiservices";
    let (code, response) = cluster.world.call("POST", services, Some(elsewhere)).await;
    assert_eq!(code, 201, "{response}");
    let (code, _) = cluster
        .send_request(&format!("{METRICS}/nodes"), "application/json")
        .await;
    assert_eq!(code, 503, "the APIService is not available yet");
    assert!(cluster.kubelets.calls.lock().is_empty());
}

#[tokio::test]
async fn v1_is_preferred_from_1_37_and_equals_v1beta1() {
    let path = "/apis/metrics.k8s.io/v1/namespaces/default/pods/n1-x";
    let before = Cluster::with_features(Features::for_version(KubernetesVersion::V1_36)).await;
    assert_eq!(before.send_request(path, "application/json").await.0, 404);
    let cluster = Cluster::with_features(Features::for_version(KubernetesVersion::V1_37)).await;
    let (_, group) = cluster.send_request("/apis/metrics.k8s.io", "application/json").await;
    assert_eq!(group["preferredVersion"]["groupVersion"], "metrics.k8s.io/v1");
    let (_, stable) = cluster.send_request(path, "application/json").await;
    let (_, beta) = cluster
        .send_request(&path.replace("/v1/", "/v1beta1/"), "application/json")
        .await;
    assert_eq!(stable["apiVersion"], "metrics.k8s.io/v1");
    assert_eq!(beta["apiVersion"], "metrics.k8s.io/v1beta1");
    assert!(stable["containers"].is_array(), "{stable}");
    assert_eq!(stable["containers"], beta["containers"]);
}

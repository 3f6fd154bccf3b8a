//! ClusterTrustBundles and PodCertificateRequests: the API, its permissions and the two controllers. With the kubelet's
//! tests of projections, they cover Kubernetes 1.37's conformance requirements.

use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use engenho_apimachinery::json::{items, text};
use engenho_controller_runtime::times;
use engenho_controller_testing::{World, until};
use engenho_features::{Feature, Features, KubernetesVersion};
use http::Request;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};
use time::OffsetDateTime;

const SIGNER: &str = "example.com/one";
const ADMIN: (&str, &str) = ("admin", "system:masters");
const NODE: (&str, &str) = ("system:node:n1", "system:nodes");
const JANE: (&str, &str) = ("jane", "people");
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/ns/pods";
/// Each way to update an object, as the method or the patch's media type.
const UPDATES: [&str; 5] = [
    "PUT",
    "merge-patch+json",
    "strategic-merge-patch+json",
    "json-patch+json",
    "apply-patch+yaml",
];

struct Cluster {
    world: World,
    api_version: &'static str,
    bundles: String,
    requests: String,
    key: KeyPair,
}

/// Returns a cluster of 1.36 with the gates on, and one of 1.37.
async fn clusters() -> [Cluster; 2] {
    let gates = [
        Feature::ClusterTrustBundle,
        Feature::ClusterTrustBundleProjection,
        Feature::PodCertificateRequest,
    ];
    let beta = Features::for_version(KubernetesVersion::V1_36);
    let beta = gates.into_iter().fold(beta, |features, gate| features.with(gate, true));
    [Cluster::new(beta, "certificates.k8s.io/v1beta1").await, stable().await]
}

async fn stable() -> Cluster {
    Cluster::new(
        Features::for_version(KubernetesVersion::V1_37),
        "certificates.k8s.io/v1",
    )
    .await
}

fn new_ca() -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
}

fn pod(name: &str, seconds: Option<i64>) -> Value {
    let source = json!({"signerName": SIGNER, "keyType": "ED25519", "keyPath": "k", "maxExpirationSeconds": seconds});
    let volume = json!({"name": "v", "projected": {"sources": [{"podCertificate": source}]}});
    let spec = json!({"nodeName": "n1", "containers": [{"name": "a", "image": "a"}], "volumes": [volume]});
    json!({"metadata": {"name": name}, "spec": spec})
}

#[track_caller]
fn assert_refused((code, status): (u16, Value), expected: u16, message: &str) {
    assert!(
        code == expected && text(&status["message"]).contains(message),
        "{status}"
    );
}

impl Cluster {
    async fn new(features: Features, api_version: &'static str) -> Self {
        let world = World::with_features(Vec::new(), features);
        engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
        world.create_namespace("ns").await;
        Self {
            world,
            api_version,
            bundles: format!("/apis/{api_version}/clustertrustbundles"),
            requests: format!("/apis/{api_version}/namespaces/ns/podcertificaterequests"),
            key: KeyPair::generate().unwrap(),
        }
    }

    /// `how` is a method, or a patch's media type.
    async fn send(&self, user: (&str, &str), how: &str, path: &str, body: Value) -> (u16, Value) {
        let (method, media) = if how.contains('+') {
            ("PATCH", how)
        } else {
            (how, "json")
        };
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", format!("application/{media}"));
        self.world.send_as(user, request, body).await
    }

    /// Replaces `part` of an object in one of the [`UPDATES`], and returns the result.
    async fn update(&self, how: &str, path: &str, part: &str, value: &Value) -> Value {
        let mut object = self.world.get(path).await.unwrap();
        let name = &object["metadata"]["name"];
        let mut body = json!({"apiVersion": self.api_version, "kind": object["kind"], "metadata": {"name": name}});
        for (field, value) in value.as_object().unwrap() {
            body[part][field] = value.clone();
            object[part][field] = value.clone();
        }
        let (body, query) = match how {
            "PUT" => (object, ""),
            "json-patch+json" => {
                let fields = value.as_object().unwrap().iter();
                let add = |(field, value)| json!({"op": "add", "path": format!("/{part}/{field}"), "value": value});
                (fields.map(add).collect(), "")
            }
            "apply-patch+yaml" => (body, "?fieldManager=test&force=true"),
            _ => (body, ""),
        };
        let (code, updated) = self.send(ADMIN, how, &format!("{path}{query}"), body).await;
        assert_eq!(code, 200, "{how} {path}: {updated}");
        updated
    }

    fn request(&self, name: &str) -> Value {
        let stub = CertificateParams::default().serialize_request(&self.key).unwrap();
        json!({"metadata": {"name": name}, "spec": {
            "signerName": SIGNER, "podName": "p", "podUID": "1", "serviceAccountName": "default", "serviceAccountUID": "2",
            "nodeName": "n1", "nodeUID": "3", "stubPKCS10Request": BASE64.encode(stub.der()),
        }})
    }

    /// Returns the status of a certificate that became valid `age_s` ago.
    fn issued(&self, age_s: u64) -> Value {
        let start_s = self.world.clock.0.load(Ordering::SeqCst) / 1000 - age_s;
        let mut params = CertificateParams::default();
        params.not_before = OffsetDateTime::from_unix_timestamp(start_s.cast_signed()).unwrap();
        params.not_after = params.not_before + time::Duration::HOUR;
        let at = |seconds: u64| times::text((start_s + seconds) * 1000);
        json!({
            "certificateChain": params.self_signed(&self.key).unwrap().pem(),
            "notBefore": at(0), "beginRefreshAt": at(900), "notAfter": at(3600),
            "conditions": [{"type": "Issued", "status": "True", "reason": "Test", "message": "m", "lastTransitionTime": at(0)}],
        })
    }

    async fn grant(&self, user: &str, verb: &str, resource: &str, name: Option<&str>) {
        let names = Vec::from_iter(name);
        let rule = json!({"apiGroups": ["certificates.k8s.io"], "verbs": [verb], "resources": [resource], "resourceNames": names});
        let role = json!({"metadata": {"generateName": "role-"}, "rules": [rule]});
        let role = self.world.create(&format!("{RBAC}/clusterroles"), role).await;
        self.bind(
            &format!("{RBAC}/clusterrolebindings"),
            user,
            text(&role["metadata"]["name"]),
        )
        .await;
    }

    async fn bind(&self, collection: &str, user: &str, role: &str) {
        let subjects = json!([{"kind": "User", "name": user}]);
        let binding =
            json!({"metadata": {"name": role}, "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": subjects});
        self.world.create(collection, binding).await;
    }

    /// Creates a node and its pod, and returns the request that its kubelet would make.
    async fn request_of_kubelet(&self, name: &str) -> Value {
        let node = self
            .world
            .create("/api/v1/nodes", json!({"metadata": {"name": "n1"}}))
            .await;
        let pod = self.world.create(PODS, pod("p", None)).await;
        let account = self
            .world
            .get("/api/v1/namespaces/ns/serviceaccounts/default")
            .await
            .unwrap();
        let mut request = self.request(name);
        for (field, object) in [("nodeUID", node), ("podUID", pod), ("serviceAccountUID", account)] {
            request["spec"][field] = object["metadata"]["uid"].clone();
        }
        request
    }

    async fn cells(&self, path: &str) -> Value {
        let request = Request::get(path).header("accept", "application/json;as=Table;g=meta.k8s.io;v=v1");
        self.world.send_as(ADMIN, request, Value::Null).await.1["rows"][0]["cells"].take()
    }
}

#[tokio::test(start_paused = true)]
async fn bundles_support_every_api_operation() {
    for cluster in clusters().await {
        let Cluster { world, bundles, .. } = &cluster;
        for (name, signer) in [("plain", None), ("example.com:one:a", Some(SIGNER))] {
            let spec = json!({"signerName": signer, "trustBundle": new_ca()});
            world
                .create(bundles, json!({"metadata": {"name": name}, "spec": spec}))
                .await;
        }
        let path = format!("{bundles}/example.com:one:a");
        for how in UPDATES {
            let spec = json!({"signerName": SIGNER, "trustBundle": new_ca()});
            assert_eq!(cluster.update(how, &path, "spec", &spec).await["spec"], spec);
        }
        let selected = world
            .list(&format!("{bundles}?fieldSelector=spec.signerName={SIGNER}"))
            .await;
        assert_eq!(selected.len(), 1);
        assert_eq!(
            cluster.cells(&format!("{bundles}/plain")).await,
            json!(["plain", "<none>"])
        );
        let moved = json!({"spec": {"signerName": "example.com/two"}});
        assert_refused(world.send("PATCH", &path, moved).await, 422, "field is immutable");
        assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
        assert_eq!(world.list(bundles).await.len(), 1);
        assert_eq!(world.send("DELETE", bundles, Value::Null).await.0, 200);
        assert!(world.list(bundles).await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn requests_support_every_api_operation() {
    for cluster in clusters().await {
        let Cluster { world, requests, .. } = &cluster;
        let discovery = world.get(&format!("/apis/{}", cluster.api_version)).await.unwrap();
        let served = items(&discovery["resources"]);
        assert!(
            served
                .iter()
                .any(|resource| resource["name"] == "podcertificaterequests/status")
        );
        let path = format!("{requests}/r");
        for how in UPDATES {
            let mut request = cluster.request("r");
            let status = cluster.issued(60);
            request["status"] = status.clone();
            let created = world.create(requests, request).await;
            assert_eq!(created["spec"]["maxExpirationSeconds"], 86400);
            assert_eq!(created["status"], json!({}));
            let labels = json!({"labels": {"a": "b"}});
            assert_eq!(
                cluster.update(how, &path, "metadata", &labels).await["metadata"]["labels"]["a"],
                "b"
            );
            let issued = cluster.update(how, &format!("{path}/status"), "status", &status).await;
            assert_eq!(issued["status"], status);
            assert_eq!(
                cluster.cells(&path).await,
                json!(["r", "p", "default", "n1", SIGNER, "Issued", "<none>"])
            );
            for (selector, count) in [
                ("spec.podName=p", 1),
                ("spec.nodeName=n2", 0),
                ("spec.signerName=a.b/c", 0),
            ] {
                assert_eq!(
                    world.list(&format!("{requests}?fieldSelector={selector}")).await.len(),
                    count
                );
            }
            let renamed = json!({"spec": {"podName": "q"}});
            assert_refused(world.send("PATCH", &path, renamed).await, 422, "field is immutable");
            assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pod_may_ask_for_an_hour_up_to_91_days() {
    for Cluster { world, .. } in clusters().await {
        world.create(PODS, pod("short", Some(3600))).await;
        world.create(PODS, pod("long", Some(7_862_400))).await;
        for (seconds, limit) in [(3599, ">= 3600"), (7_862_401, "<= 7862400")] {
            let refused = world.send("POST", PODS, pod("p", Some(seconds))).await;
            assert_refused(
                refused,
                422,
                &format!("if provided, maxExpirationSeconds must be {limit}"),
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn attesting_and_signing_need_the_signer() {
    let cluster = stable().await;
    let Cluster {
        world,
        bundles,
        requests,
        ..
    } = &cluster;
    cluster.grant("jane", "create", "clustertrustbundles", None).await;
    cluster
        .grant("jane", "patch", "podcertificaterequests/status", None)
        .await;
    cluster.grant("jane", "*", "signers", Some("example.com/two")).await;
    let bundle =
        json!({"metadata": {"name": "example.com:one:a"}, "spec": {"signerName": SIGNER, "trustBundle": new_ca()}});
    let attest = async || cluster.send(JANE, "POST", bundles, bundle.clone()).await;
    world.create(requests, cluster.request("r")).await;
    let path = format!("{requests}/r/status");
    let sign = async |age_s| {
        cluster
            .send(JANE, UPDATES[1], &path, json!({"status": cluster.issued(age_s)}))
            .await
    };
    assert_refused(attest().await, 403, "user not permitted to attest for signerName");
    assert_refused(sign(0).await, 422, "User \"jane\" is not permitted to \"sign\"");

    cluster.grant("jane", "attest", "signers", Some("example.com/*")).await;
    cluster.grant("jane", "sign", "signers", Some(SIGNER)).await;
    assert_eq!(attest().await.0, 201);
    assert_refused(sign(300).await, 422, "within 5 minutes");
    assert_eq!(sign(299).await.0, 200);
    assert_refused(sign(0).await, 422, "immutable after");
}

#[tokio::test(start_paused = true)]
async fn node_reaches_only_its_own_requests() {
    for cluster in clusters().await {
        let Cluster {
            world,
            bundles,
            requests,
            ..
        } = &cluster;
        let own = cluster.request_of_kubelet("own").await;
        let mut other = cluster.request("other");
        other["spec"]["nodeName"] = "n2".into();
        assert_refused(
            cluster.send(NODE, "POST", requests, other.clone()).await,
            403,
            "not the requesting node",
        );
        world.create(requests, other).await;
        assert_eq!(cluster.send(NODE, "POST", requests, own).await.0, 201);
        let everywhere = requests.replace("/namespaces/ns", "");
        for (method, path, expected) in [
            ("GET", format!("{requests}/own"), 200),
            ("GET", format!("{requests}/other"), 403),
            ("GET", format!("{everywhere}?fieldSelector=spec.nodeName=n1"), 200),
            ("GET", everywhere, 403),
            ("PUT", format!("{requests}/own/status"), 403),
            ("DELETE", format!("{requests}/own"), 403),
            ("GET", "/api/v1/namespaces/ns/serviceaccounts/default".to_owned(), 200),
            ("GET", "/api/v1/namespaces/ns/serviceaccounts/other".to_owned(), 403),
            ("GET", bundles.clone(), 200),
            ("POST", bundles.clone(), 403),
        ] {
            assert_eq!(
                cluster.send(NODE, method, &path, Value::Null).await.0,
                expected,
                "{method} {path}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_needs_a_permission_for_a_signer_that_the_pod_lacks() {
    let cluster = stable().await;
    let mut request = cluster.request_of_kubelet("r").await;
    request["spec"]["signerName"] = "example.com/two".into();
    let create = async || cluster.send(NODE, "POST", &cluster.requests, request.clone()).await;
    assert_refused(create().await, 403, "does not mount a podCertificate projected volume");
    let verb = "request-serviceaccounts-podcertificate-signer";
    cluster.grant(NODE.0, verb, "example.com:two", Some("default")).await;
    assert_eq!(create().await.0, 201);
}

#[tokio::test(start_paused = true)]
async fn tenant_cannot_claim_an_identity() {
    let cluster = stable().await;
    cluster
        .bind(&format!("{RBAC}/namespaces/ns/rolebindings"), "jane", "cluster-admin")
        .await;
    let refused = cluster
        .send(JANE, "POST", &cluster.requests, cluster.request("r"))
        .await;
    assert_refused(refused, 403, "the rights of jane end at the namespace ns");
}

#[tokio::test(start_paused = true)]
async fn serving_bundle_follows_a_rotation_and_is_repaired() {
    for mut cluster in clusters().await {
        let [old, new] = [new_ca(), new_ca()];
        let leaf = CertificateParams::default().self_signed(&cluster.key).unwrap().pem();
        let both = format!("{new}{old}");
        for (term, root_ca_pem, expected) in [
            (1, leaf + &old + &old, &old),
            (2, both.clone(), &both),
            (3, new.clone(), &new),
        ] {
            cluster.world.root_ca_pem = root_ca_pem.into();
            cluster.world.consensus.set_term(term);
            let Cluster { world, bundles, .. } = &cluster;
            let running = world.run(term, |manager| engenho_lifecycle::add(manager, None));
            let published = async || {
                let only = <[Value; 1]>::try_from(world.list(bundles).await).ok();
                only.filter(|[bundle]| bundle["spec"]["trustBundle"] == **expected)
            };
            let [bundle] = until("the bundle", &published).await;
            assert_eq!(bundle["spec"]["signerName"], "kubernetes.io/kube-apiserver-serving");
            let path = format!("{bundles}/{}", text(&bundle["metadata"]["name"]));
            world.patch(&path, json!({"spec": {"trustBundle": new_ca()}})).await;
            until("the repair", &published).await;
            world.settled(&running).await;
            running.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn request_is_deleted_after_15_minutes() {
    for cluster in clusters().await {
        let Cluster { world, requests, .. } = &cluster;
        let running = world.run(1, |manager| engenho_lifecycle::add(manager, None));
        world.create(requests, cluster.request("r")).await;
        for (minutes, count) in [(14, 1), (1, 0)] {
            world.settled(&running).await;
            world.clock.0.fetch_add(minutes * 60_000, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_secs(minutes * 60 + 1)).await;
            assert_eq!(world.list(requests).await.len(), count);
        }
        running.stop().await;
    }
}

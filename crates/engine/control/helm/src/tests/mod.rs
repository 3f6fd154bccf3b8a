//! Tests against a real API server. They play the parts of the Job controller, the kubelet and Helm.

mod deletions;
mod formats;
mod lifecycle;
mod options;
mod rights;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::json::{items, text};
use engenho_apiserver::extension::Extensions;
use engenho_apiserver::object;
use engenho_controller_runtime::{Client, times};
use engenho_controller_testing::{Term, World, condition};
use serde_json::{Value, json};

use crate::{Admission, Options, api, job, release};

const CHARTS: &str = "/apis/helm.cattle.io/v1/namespaces/shop/helmcharts";
const CHART: &str = "/apis/helm.cattle.io/v1/namespaces/shop/helmcharts/web";
const CONFIGS: &str = "/apis/helm.cattle.io/v1/namespaces/shop/helmchartconfigs";
const CONFIG: &str = "/apis/helm.cattle.io/v1/namespaces/shop/helmchartconfigs/web";
const RECORD: &str = "/api/v1/namespaces/shop/secrets/sh.helm.release.v1.web.v1";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";

fn manifest(kind: &str, spec: Value) -> Value {
    json!({"apiVersion": "helm.cattle.io/v1", "kind": kind, "metadata": {"name": "web"}, "spec": spec})
}

fn chart(mut spec: Value) -> Value {
    spec["chart"] = "oci://charts.test/web".into();
    manifest("HelmChart", spec)
}

fn annotated(name: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {name: value}}})
}

fn record(revision: u32, state: &str) -> Value {
    let data = release::encode(json!({"info": {"status": state}}).to_string().as_bytes(), true);
    let labels = json!({"owner": "helm", "name": "web", "status": state});
    json!({"metadata": {"name": format!("sh.helm.release.v1.web.v{revision}"), "labels": labels}, "data": {"release": data}})
}

fn variable<'a>(job: &'a Value, name: &str) -> &'a str {
    let env = items(&job["spec"]["template"]["spec"]["containers"][0]["env"]);
    env.iter()
        .find(|pair| pair["name"] == name)
        .map_or("", |pair| text(&pair["value"]))
}

fn start(world: &World, options: Options) -> Term {
    let proxy_env = vec![("HTTPS_PROXY", "http://proxy.test".into())];
    world.run(1, |manager| {
        manager.add_reconciler(crate::controller::Charts::new(manager.context(), options, proxy_env))
    })
}

/// Each write waits until the controller is idle.
struct Cluster {
    world: World,
    term: Term,
}

impl Cluster {
    async fn new() -> Self {
        let extensions = Extensions {
            kinds: vec![crate::KINDS],
            admitters: vec![Arc::new(Admission)],
            ..Extensions::default()
        };
        let world = World::with_extensions(Vec::new(), extensions);
        let cluster = Self {
            term: start(&world, Options::default()),
            world,
        };
        for name in ["kube-system", "shop"] {
            cluster
                .send("POST", "/api/v1/namespaces", json!({"metadata": {"name": name}}))
                .await;
        }
        cluster
    }

    async fn set_image(&self, image: &str) {
        let settings = json!({"metadata": {"name": "engenho-helm"}, "stringData": {"jobImage": image}});
        self.send("POST", "/api/v1/namespaces/kube-system/secrets", settings)
            .await;
    }

    async fn restarted(self) -> Self {
        self.reconfigured(Options::default()).await
    }

    async fn reconfigured(self, options: Options) -> Self {
        self.term.stop().await;
        let cluster = Self {
            term: start(&self.world, options),
            world: self.world,
        };
        cluster.settled().await;
        cluster
    }

    async fn settled(&self) -> u64 {
        self.world.settled(&self.term).await
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Value {
        let (code, response) = Box::pin(self.world.send(method, path, body)).await;
        assert!(code < 300, "{response}");
        self.settled().await;
        response
    }

    async fn get(&self, path: &str) -> Value {
        self.world.get(path).await.unwrap_or_default()
    }

    async fn pass(&self, seconds: u64) -> u64 {
        self.world.clock.0.fetch_add(seconds * 1000, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.settled().await
    }

    /// Returns a user who may do anything with these API groups in the namespace.
    async fn tenant(&self, name: &str, groups: &[&str]) -> Client {
        let (rbac, metadata) = (
            "/apis/rbac.authorization.k8s.io/v1/namespaces/shop",
            json!({"name": name}),
        );
        let rules = json!([{"apiGroups": groups, "resources": ["*"], "verbs": ["*"]}]);
        self.send(
            "POST",
            &format!("{rbac}/roles"),
            json!({"metadata": metadata, "rules": rules}),
        )
        .await;
        let subjects = json!([{"kind": "ServiceAccount", "namespace": "kube-system", "name": name}]);
        let binding = json!({"metadata": metadata, "roleRef": {"kind": "Role", "name": name}, "subjects": subjects});
        self.send("POST", &format!("{rbac}/rolebindings"), binding).await;
        Client::account(self.world.api.clone(), 1, "test", name)
    }

    /// Writes an object straight into the store, as an import does.
    async fn import(&self, prefix: &str, mut imported: Value) {
        object::set_meta(&mut imported, "namespace", "shop");
        object::set_meta(&mut imported, "uid", "imported");
        object::set_meta(&mut imported, "generation", 1);
        let encoded = object::encode(&imported, text(&imported["kind"]), "helm.cattle.io/v1");
        let plain = engenho_catalog::Catalog::for_version(engenho_catalog::KubernetesVersion::V1_34)
            .resource("", "v1", "pods")
            .unwrap();
        let key = format!("{prefix}shop/web");
        self.world
            .api
            .storage()
            .write(plain, &key, &encoded, 0, Default::default())
            .await
            .unwrap();
        self.settled().await;
    }

    async fn derived(&self, collection: &str) -> Vec<Value> {
        items(
            &self
                .get(&format!("{collection}?labelSelector={}", api::NAME_LABEL))
                .await["items"],
        )
        .to_vec()
    }

    /// Returns the only Job, or null.
    async fn job(&self) -> Value {
        let mut jobs = self.derived("/apis/batch/v1/jobs").await;
        assert!(jobs.len() < 2, "{jobs:?}");
        jobs.pop().unwrap_or_default()
    }

    async fn input(&self, file: &str) -> String {
        let job = self.job().await;
        let name = text(&job["spec"]["template"]["spec"]["volumes"][0]["secret"]["secretName"]);
        let secret = self
            .get(&format!(
                "/api/v1/namespaces/{}/secrets/{name}",
                object::namespace(&job)
            ))
            .await;
        String::from_utf8(STANDARD.decode(text(&secret["data"][file])).unwrap()).unwrap()
    }

    /// Gives the Job a pod in this state.
    async fn pod(&self, phase: &str, state: Value) -> String {
        let job = self.job().await;
        let pods = format!("/api/v1/namespaces/{}/pods", object::namespace(&job));
        let path = format!("{pods}/{}", object::uid(&job));
        if self.get(&path).await.is_null() {
            let mut pod = job["spec"]["template"].clone();
            pod["metadata"]["name"] = object::uid(&job).into();
            pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": object::name(&job), "uid": object::uid(&job), "controller": true}]);
            self.send("POST", &pods, pod).await;
        }
        let status = json!({"phase": phase, "containerStatuses": [{"name": "helm", "state": state}]});
        self.send("PATCH", &format!("{path}/status"), json!({"status": status}))
            .await;
        path
    }

    async fn finish(&self, result: Result<(), &str>) {
        let (job, now) = (self.job().await, times::text(self.world.clock.0.load(Ordering::SeqCst)));
        let (phase, types, completed) = match result {
            Ok(()) => ("Succeeded", ["SuccessCriteriaMet", "Complete"], Some(&now)),
            Err(_) => ("Failed", ["FailureTarget", "Failed"], None),
        };
        self.pod(
            phase,
            json!({"terminated": {"exitCode": u8::from(result.is_err()), "message": result.err()}}),
        )
        .await;
        let conditions = types.map(|name| json!({"type": name, "status": "True", "lastTransitionTime": now}));
        let status = json!({"status": {"startTime": now, "completionTime": completed, "conditions": conditions}});
        let path = format!(
            "/apis/batch/v1/namespaces/{}/jobs/{}/status",
            object::namespace(&job),
            object::name(&job)
        );
        self.send("PATCH", &path, status).await;
    }

    async fn install(&self, spec: Value) {
        self.send("POST", CHARTS, chart(spec)).await;
        self.send("POST", SECRETS, record(1, "deployed")).await;
        self.finish(Ok(())).await;
        self.expect("Deployed", "").await;
    }

    async fn expect(&self, reason: &str, part: &str) {
        let ready = condition(&self.get(CHART).await, "Ready");
        assert!(
            ready["reason"] == reason && text(&ready["message"]).contains(part),
            "no {reason} {part:?} in {ready}"
        );
    }

    async fn expect_nothing_left(&self) {
        assert_eq!(self.get(CHART).await, Value::Null);
        for collection in [
            "/apis/batch/v1/jobs",
            "/api/v1/secrets",
            "/api/v1/serviceaccounts",
            job::BINDINGS,
        ] {
            assert_eq!(self.derived(collection).await, Vec::<Value>::new());
        }
    }
}

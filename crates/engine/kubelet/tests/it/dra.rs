//! Pods with ResourceClaims, against a mock DRA driver on a Unix socket.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engenho_mounts::csi::registration::registration_server::{Registration, RegistrationServer};
use engenho_mounts::csi::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, Response, Status};

use self::v1::*;
use crate::it::{Fixture, pod, until};

mod v1 {
    #![allow(dead_code, unreachable_pub, clippy::all)]
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}

mod v1beta1 {
    #![allow(dead_code, unreachable_pub, clippy::all)]
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
}

const DRIVER: &str = "gpu.example.com";

/// Prepares one CDI device for each of the requests `r0` and `r1`.
struct Driver {
    version: &'static str,
    /// Calls as `METHOD CLAIM,CLAIM`, failed ones included.
    calls: Mutex<Vec<String>>,
    is_failing: AtomicBool,
    is_registered: AtomicBool,
}

impl Driver {
    /// Serves only one version of the service, until the guard is dropped.
    fn start(socket: PathBuf, version: &'static str) -> (Arc<Self>, DropGuard) {
        let driver = Arc::new(Self {
            version,
            calls: Mutex::default(),
            is_failing: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
        });
        let server = tonic::transport::Server::builder().add_service(RegistrationServer::from_arc(driver.clone()));
        let server = match version {
            "v1" => server.add_service(v1::dra_plugin_server::DraPluginServer::from_arc(driver.clone())),
            _ => server.add_service(v1beta1::dra_plugin_server::DraPluginServer::from_arc(driver.clone())),
        };
        let (listener, stop) = (UnixListener::bind(socket).unwrap(), CancellationToken::new());
        tokio::spawn(
            server.serve_with_incoming_shutdown(UnixListenerStream::new(listener), stop.clone().cancelled_owned()),
        );
        (driver, stop.drop_guard())
    }

    fn record(&self, method: &str, claims: &[Claim]) -> Result<(), Status> {
        let is_failing = self.is_failing.load(Ordering::SeqCst);
        let names: Vec<&str> = claims.iter().map(|claim| claim.name.as_str()).collect();
        self.calls.lock().push(format!("{method} {}", names.join(",")));
        if is_failing {
            Err(Status::internal("injected"))
        } else {
            Ok(())
        }
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "DRAPlugin".to_owned(),
            name: DRIVER.to_owned(),
            endpoint: String::new(),
            supported_versions: vec![format!("{}.DRAPlugin", self.version)],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        self.is_registered
            .store(request.get_ref().plugin_registered, Ordering::SeqCst);
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl v1::dra_plugin_server::DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<NodePrepareResourcesRequest>,
    ) -> Result<Response<NodePrepareResourcesResponse>, Status> {
        let claims = request.into_inner().claims;
        self.record("prepare", &claims)?;
        let results = claims.into_iter().map(|claim| {
            let devices = ["r0", "r1"].map(|request| Device {
                request_names: vec![request.to_owned()],
                cdi_device_ids: vec![format!("example.com/gpu={}-{request}", claim.name)],
                ..Device::default()
            });
            (
                claim.uid,
                NodePrepareResourceResponse {
                    devices: devices.into(),
                    error: String::new(),
                },
            )
        });
        Ok(Response::new(NodePrepareResourcesResponse {
            claims: results.collect(),
        }))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<NodeUnprepareResourcesRequest>,
    ) -> Result<Response<NodeUnprepareResourcesResponse>, Status> {
        let claims = request.into_inner().claims;
        self.record("unprepare", &claims)?;
        let results = claims
            .into_iter()
            .map(|claim| (claim.uid, NodeUnprepareResourceResponse::default()));
        Ok(Response::new(NodeUnprepareResourcesResponse {
            claims: results.collect(),
        }))
    }
}

#[tonic::async_trait]
impl v1beta1::dra_plugin_server::DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<NodePrepareResourcesRequest>,
    ) -> Result<Response<NodePrepareResourcesResponse>, Status> {
        v1::dra_plugin_server::DraPlugin::node_prepare_resources(self, request).await
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<NodeUnprepareResourcesRequest>,
    ) -> Result<Response<NodeUnprepareResourcesResponse>, Status> {
        v1::dra_plugin_server::DraPlugin::node_unprepare_resources(self, request).await
    }
}

fn socket(fixture: &Fixture, instance: &str) -> PathBuf {
    fixture.path(&format!("kubelet/plugins_registry/{instance}.sock"))
}

async fn registered(fixture: &Fixture, instance: &str, version: &'static str) -> (Arc<Driver>, DropGuard) {
    let (driver, guard) = Driver::start(socket(fixture, instance), version);
    until("the driver is registered", || {
        driver.is_registered.load(Ordering::SeqCst)
    })
    .await;
    (driver, guard)
}

/// Stores an allocated claim that is reserved for these pods.
fn put_claim(fixture: &Fixture, name: &str, pods: &[&str]) {
    let consumer = |pod: &&str| json!({"resource": "pods", "name": pod, "uid": format!("uid-{pod}")});
    let claim = json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}")},
        "spec": {},
        "status": {
            "allocation": {"devices": {"results": [{"driver": DRIVER, "pool": "n1", "device": "d", "request": "r0"}]}},
            "reservedFor": pods.iter().map(consumer).collect::<Vec<_>>(),
        },
    });
    fixture.api.put("resourceclaims", claim);
}

/// A pod with one container of the same name, which uses the claim `a`.
fn user(name: &str, restart_policy: &str) -> Value {
    let spec = json!({
        "restartPolicy": restart_policy,
        "resourceClaims": [{"name": "gpu", "resourceClaimName": "a"}],
        "containers": [{"name": name, "image": "a", "resources": {"claims": [{"name": "gpu"}]}}],
    });
    pod(name, spec)
}

async fn until_event(fixture: &Fixture, text: &str) {
    let is_wanted = |event: &Value| {
        event["reason"] == "FailedPrepareDynamicResources" && event["message"].as_str().unwrap().contains(text)
    };
    until(text, || fixture.api.all("events").iter().any(is_wanted)).await;
}

/// The CDI devices of each container created so far, as `CONTAINER DEVICE`.
fn injected(fixture: &Fixture) -> Vec<String> {
    let calls = fixture.runtime.calls();
    let calls = calls.iter().filter_map(|call| call.strip_prefix("cdi "));
    calls.map(|call| call.replace("example.com/gpu=", "")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_waits_for_its_driver_and_containers_get_their_devices() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    put_claim(&fixture, "a", &["web"]);
    put_claim(&fixture, "b", &["web"]);
    let spec = json!({
        "resourceClaims": [{"name": "one", "resourceClaimName": "a"}, {"name": "two", "resourceClaimName": "b"}],
        "initContainers": [{"name": "side", "image": "a", "restartPolicy": "Always", "resources": {"claims": [{"name": "one"}]}}],
        "containers": [
            {"name": "web", "image": "a", "resources": {"claims": [{"name": "two", "request": "r1"}]}},
            {"name": "plain", "image": "a"},
        ],
    });
    fixture.api.put("pods", pod("web", spec));
    fixture.api.put("pods", user("intruder", "Always"));
    until_event(&fixture, "DRA driver gpu.example.com is not registered").await;
    until_event(
        &fixture,
        "pod intruder (uid-intruder) is not allowed to use ResourceClaim a",
    )
    .await;
    assert!(fixture.runtime.running().is_empty());
    fixture.delete("intruder", 0);
    until("a pod with nothing prepared is deleted without a driver", || {
        fixture.api.get("pods", "default/intruder").is_none()
    })
    .await;

    let (driver, _guard) = registered(&fixture, "one", "v1").await;
    until("the pod is ready", || fixture.is_ready("web")).await;
    assert_eq!(injected(&fixture), ["side a-r0", "side a-r1", "web b-r1"]);
    fixture.delete("web", 0);
    until("the pod is deleted", || {
        fixture.api.get("pods", "default/web").is_none()
    })
    .await;
    assert_eq!(driver.calls(), ["prepare a,b", "unprepare a,b"]);
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_pod_of_a_claim_is_terminal_only_after_unprepare() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let (driver, _guard) = registered(&fixture, "one", "v1beta1").await;
    driver.is_failing.store(true, Ordering::SeqCst);
    put_claim(&fixture, "a", &["first", "last"]);
    fixture.api.put("pods", user("first", "Never"));
    until_event(
        &fixture,
        "NodePrepareResources: rpc error: code = Internal desc = injected",
    )
    .await;
    driver.is_failing.store(false, Ordering::SeqCst);
    until("the first pod is ready", || fixture.is_ready("first")).await;
    driver.calls.lock().clear();
    fixture.api.put("pods", user("last", "Never"));
    until("the last pod is ready", || fixture.is_ready("last")).await;
    fixture.runtime.exit(&fixture.runtime.running()["first#0"], 0);
    until("the first pod succeeds", || fixture.phase("first") == "Succeeded").await;
    assert!(driver.calls().is_empty());

    driver.is_failing.store(true, Ordering::SeqCst);
    fixture.runtime.exit(&fixture.runtime.running()["last#0"], 0);
    until("unprepare is retried", || {
        driver.calls().len() >= 2 && !fixture.is_ready("last")
    })
    .await;
    assert_eq!(fixture.phase("last"), "Running");
    driver.is_failing.store(false, Ordering::SeqCst);
    until("the last pod succeeds", || fixture.phase("last") == "Succeeded").await;
    assert!(driver.calls().iter().all(|call| call == "unprepare a"));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_survive_restarts_of_kubelet_and_driver() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let (old, old_guard) = registered(&fixture, "one", "v1").await;
    put_claim(&fixture, "a", &["web"]);
    fixture.api.put("pods", user("web", "Always"));
    until("the pod is ready", || fixture.is_ready("web")).await;
    kubelet.stop().await;
    drop(old_guard);

    // The checkpoint alone is enough to restart a container.
    let kubelet = fixture.start();
    fixture.runtime.exit(&fixture.runtime.running()["web#0"], 1);
    until("the container restarts", || {
        fixture.runtime.running().contains_key("web#1")
    })
    .await;
    assert_eq!(injected(&fixture), ["web a-r0", "web a-r1", "web a-r0", "web a-r1"]);
    kubelet.stop().await;

    // The pod and its claim are force-deleted while the kubelet is down.
    fixture.api.remove("pods", "default/web");
    fixture.api.remove("resourceclaims", "default/a");
    let kubelet = fixture.start();
    std::fs::remove_file(socket(&fixture, "one")).unwrap();
    let (new, _guard) = registered(&fixture, "one", "v1").await;
    until("the claim is unprepared", || !new.calls().is_empty()).await;
    assert_eq!(old.calls(), ["prepare a"]);
    assert_eq!(new.calls(), ["unprepare a"]);
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claim_of_a_pod_known_only_from_the_checkpoint_is_unprepared() {
    let Some(fixture) = Fixture::new() else { return };
    let claim = json!({"key": {"namespace": "default", "name": "a"}, "uid": "uid-a", "pods": {"uid-gone": ["gpu"]}, "devices": {DRIVER: null}});
    let checkpoint = fixture.path("kubelet/dra_claims.json");
    std::fs::create_dir_all(fixture.path("kubelet")).unwrap();
    std::fs::write(&checkpoint, json!({"claims": [claim]}).to_string()).unwrap();
    let kubelet = fixture.start();
    let (driver, _guard) = registered(&fixture, "one", "v1").await;
    until("the checkpoint is empty", || {
        std::fs::read(&checkpoint).unwrap() == br#"{"claims":[]}"#
    })
    .await;
    assert_eq!(driver.calls(), ["unprepare a"]);
    kubelet.stop().await;
}

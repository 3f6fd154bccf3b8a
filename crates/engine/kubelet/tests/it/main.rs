//! Integration tests of the kubelet, against an in-memory container runtime and a fake API server.

#![allow(clippy::disallowed_methods)]

#[allow(clippy::duplicate_mod)]
mod deletion;
mod devices;
mod dra;
mod grants;
mod images;
mod measure;
mod reboot;
mod resize;
mod runtime;
mod v1_36;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use engenho_client::fake::FakeApi;
use engenho_features::Features;
use engenho_kubelet::{Kubelet, KubeletSetup, Thresholds, Tuning};
use engenho_podspec::{CgroupVersion, NodeSettings};
use foundation::Wait;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::runtime::FakeRuntime;

/// Timeout of each wait, long enough for a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// A node's API server, runtime and directories, which outlive kubelet restarts.
struct Fixture {
    api: FakeApi,
    runtime: Arc<FakeRuntime>,
    dir: tempfile::TempDir,
    cgroup: String,
    volume_store: Option<Arc<dyn engenho_kubelet::VolumeStore>>,
    image_store: Option<engenho_content::Images>,
    selinux: bool,
}

impl Fixture {
    /// Returns `None` if cgroups cannot be created on this host.
    fn new() -> Option<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let cgroup = format!("/engenho-kubelet-test-{}-{number}", std::process::id());
        let probe = group_dirs(&cgroup);
        let made = probe.iter().map(std::fs::create_dir_all).collect::<Result<Vec<_>, _>>();
        if let Err(error) = made {
            println!("skipped: failed to create cgroups: {error}");
            return None;
        }
        let api = FakeApi::default();
        let amounts = json!({"cpu": "4", "memory": "4Gi", "pods": "110", "ephemeral-storage": "10Gi"});
        api.put(
            "nodes",
            json!({
                "metadata": {"name": "n1", "uid": "node-uid"},
                "status": {"allocatable": amounts, "capacity": amounts},
            }),
        );
        Some(Self {
            api,
            runtime: FakeRuntime::new(),
            dir: tempfile::tempdir().unwrap(),
            cgroup,
            volume_store: None,
            image_store: None,
            selinux: false,
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn start(&self) -> Kubelet {
        self.start_with(Features::V1_34)
    }

    fn start_with(&self, features: Features) -> Kubelet {
        self.start_tuned(features, Tuning::default())
    }

    fn start_tuned(&self, features: Features, tuning: Tuning) -> Kubelet {
        let amounts = |value: Value| engenho_apimachinery::quantity::amounts::read(&value);
        let all = json!({"cpu": "4", "memory": "4Gi", "pods": "110", "ephemeral-storage": "10Gi"});
        let unified = std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let settings = NodeSettings {
            name: "n1".to_owned(),
            addresses: vec!["192.0.2.1".parse().unwrap()],
            capacity: amounts(all.clone()),
            allocatable: amounts(all),
            cgroup_version: if unified { CgroupVersion::V2 } else { CgroupVersion::V1 },
            cgroup_root: self.cgroup.clone(),
            log_root: self.path("logs"),
            selinux: self.selinux,
            ..NodeSettings::new(features)
        };
        let stop = CancellationToken::new();
        let mut setup = KubeletSetup::new(
            self.api.client(),
            self.runtime.clone(),
            settings,
            self.path("kubelet"),
            stop,
        );
        setup.static_pods = Some(self.path("manifests"));
        setup.tuning = tuning;
        let images = self.image_store.clone();
        setup.image_store = Arc::new(move || images.clone());
        setup.volume_store.clone_from(&self.volume_store);
        // Disable eviction, so that the tests do not depend on the host's disk usage.
        setup.tuning.eviction = Thresholds {
            hard: BTreeMap::new(),
            transition_ms: 0,
            ..Thresholds::default()
        };
        Kubelet::start(setup).unwrap()
    }

    fn phase(&self, name: &str) -> String {
        let pod = self.api.get("pods", &format!("default/{name}")).unwrap_or_default();
        pod["status"]["phase"].as_str().unwrap_or_default().to_owned()
    }

    fn is_ready(&self, name: &str) -> bool {
        let pod = self.api.get("pods", &format!("default/{name}")).unwrap_or_default();
        let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions
            .iter()
            .any(|one| one["type"] == "Ready" && one["status"] == "True")
    }

    /// Returns the waiting reason of a pod's first container.
    fn waiting_reason(&self, name: &str) -> String {
        let pod = self.api.get("pods", &format!("default/{name}")).unwrap_or_default();
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        waiting["reason"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the reasons of a pod's Events.
    fn event_reasons(&self, name: &str) -> Vec<String> {
        let mut events = self.api.all("events");
        events.retain(|event| event["involvedObject"]["name"] == name);
        events
            .iter()
            .map(|event| event["reason"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    fn delete(&self, name: &str, grace: i64) {
        self.api.change("pods", &format!("default/{name}"), |pod| {
            pod["metadata"]["deletionTimestamp"] = json!("2025-01-01T00:00:00Z");
            pod["metadata"]["deletionGracePeriodSeconds"] = json!(grace);
        });
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for dir in group_dirs(&self.cgroup) {
            remove_groups(&dir);
        }
    }
}

fn group_dirs(cgroup: &str) -> Vec<PathBuf> {
    let root = PathBuf::from("/sys/fs/cgroup");
    let name = cgroup.trim_start_matches('/');
    if root.join("cgroup.controllers").exists() {
        return vec![root.join(name)];
    }
    let controllers = ["cpu", "memory", "pids", "hugetlb"]
        .iter()
        .map(|controller| root.join(controller));
    controllers
        .filter(|dir| dir.is_dir())
        .map(|dir| dir.join(name))
        .collect()
}

fn remove_groups(dir: &std::path::Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_groups(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(dir);
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    Wait::new(what, DEADLINE).until_true(is_so).await.unwrap();
}

fn pod(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    spec["nodeName"] = json!("n1");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}"), "generation": 1},
        "spec": spec,
        "status": {"phase": "Pending"},
    })
}

#[tokio::test]
async fn pod_starts_in_order_and_terminates_gracefully() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let hook = json!({"preStop": {"exec": {"command": ["bye"]}}});
    let spec = json!({
        "initContainers": [{"name": "side", "image": "a", "restartPolicy": "Always"}, {"name": "init", "image": "a"}],
        "containers": [{"name": "web", "image": "a", "imagePullPolicy": "IfNotPresent", "lifecycle": hook}],
    });
    fixture.api.put("pods", pod("web", spec));
    until("the init container runs", || {
        fixture.runtime.running().contains_key("init#0")
    })
    .await;
    assert!(!fixture.runtime.running().contains_key("web#0"));
    assert_eq!(fixture.phase("web"), "Pending");
    fixture.runtime.exit(&fixture.runtime.running()["init#0"], 0);
    until("the pod is ready", || fixture.is_ready("web")).await;
    assert_eq!(fixture.phase("web"), "Running");

    let handle = kubelet.handle();
    let view = handle.pod("default", "web", None).unwrap();
    assert!(handle.running(&view, "web").is_ok() && view.sandbox.is_some());
    let stats = handle.statistics().await;
    assert_eq!(stats.pods[0].containers.len(), 2);

    // The runtime is told what is left of the grace period, so real time must not count.
    tokio::time::pause();
    fixture.delete("web", 7);
    until("the containers have stopped", || fixture.runtime.running().is_empty()).await;
    tokio::time::resume();
    until("the pod is gone", || fixture.api.get("pods", "default/web").is_none()).await;
    let calls = fixture.runtime.calls();
    let of_end: Vec<&str> = calls
        .iter()
        .map(String::as_str)
        .filter(|call| call.starts_with("exec") || call.starts_with("stop"))
        .collect();
    assert_eq!(
        of_end,
        [
            "exec bye in web#0",
            "stop web#0 in 7",
            "stop side#0 in 7",
            "stop sandbox"
        ]
    );
    until("the kubelet has no pods", || handle.pods().is_empty()).await;
    until("the Killing Event exists", || {
        fixture.event_reasons("web").contains(&"Killing".to_owned())
    })
    .await;
    let event_reasons = fixture.event_reasons("web");
    for reason in ["Pulled", "Created", "Started"] {
        assert!(
            event_reasons.iter().any(|one| one == reason),
            "{reason}: {event_reasons:?}"
        );
    }
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crashing_container_enters_crash_loop_back_off() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.api.put(
        "pods",
        pod("web", json!({"containers": [{"name": "web", "image": "a"}]})),
    );
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.runtime.exit(&fixture.runtime.running()["web#0"], 3);
    until("the container restarts without back-off", || {
        fixture.runtime.running().contains_key("web#1")
    })
    .await;
    fixture.runtime.exit(&fixture.runtime.running()["web#1"], 3);
    until("the container is in CrashLoopBackOff", || {
        fixture.waiting_reason("web") == "CrashLoopBackOff"
    })
    .await;
    let pod = fixture.api.get("pods", "default/web").unwrap();
    let status = &pod["status"]["containerStatuses"][0];
    assert_eq!(status["restartCount"], 1);
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 3);
    assert_eq!(pod["status"]["phase"], "Running");
    until("the container restarts after the back-off", || {
        fixture.runtime.running().contains_key("web#2")
    })
    .await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubelet_restart_keeps_containers_running() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let probe = json!({"exec": {"command": ["well"]}, "periodSeconds": 3600});
    let web = json!({"containers": [{"name": "web", "image": "a", "readinessProbe": probe}]});
    fixture.api.put("pods", pod("web", web));
    let job = json!({"restartPolicy": "Never", "containers": [{"name": "job", "image": "a"}]});
    fixture.api.put("pods", pod("job", job));
    let task = json!({"restartPolicy": "Never", "containers": [{"name": "task", "image": "a"}]});
    fixture.api.put("pods", pod("task", task));
    until("all pods are ready", || {
        ["web", "job", "task"].iter().all(|name| fixture.is_ready(name))
    })
    .await;
    fixture.runtime.exit(&fixture.runtime.running()["job#0"], 0);
    until("the job is done", || fixture.phase("job") == "Succeeded").await;
    // A status is reported before it is checkpointed, so the files may still hold an earlier one.
    let saved = |name: &str| {
        let bytes = std::fs::read(fixture.path(&format!("kubelet/agent/uid-{name}.json"))).unwrap_or_default();
        serde_json::from_slice::<Value>(&bytes).unwrap_or_default()["pod"]["status"].clone()
    };
    let is_saved_ready = |name: &str| saved(name)["containerStatuses"][0]["ready"] == true;
    until("all pods are checkpointed", || {
        is_saved_ready("web") && is_saved_ready("task") && saved("job")["phase"] == "Succeeded"
    })
    .await;
    kubelet.stop().await;
    assert_eq!(fixture.runtime.running().len(), 2);

    // Restart the kubelet while the API server is unavailable.
    fixture.api.set_unavailable(true);
    let before = fixture.runtime.calls();
    let kubelet = fixture.start();
    let handle = kubelet.handle();
    let is_ready = || {
        let view = handle.pod("default", "web", None).ok();
        let status = view.and_then(|view| view.pod.status.clone()).unwrap_or_default();
        let mut conditions = status.conditions.into_iter().flatten();
        conditions.any(|one| one.type_ == "Ready" && one.status == "True")
    };
    until("the pod is restored", || {
        let view = handle.pod("default", "web", None);
        view.is_ok_and(|view| handle.running(&view, "web").is_ok())
    })
    .await;
    // The next probe is an hour away, so readiness comes from the checkpoint.
    assert!(is_ready());
    // The job's sandbox may be stopped again, because that step is not checkpointed. Nothing else may happen.
    let calls = fixture.runtime.calls();
    let (earlier, since) = calls.split_at(before.len());
    assert_eq!(earlier, before);
    assert!(since.is_empty() || since == ["stop sandbox"], "{since:?}");
    fixture.runtime.exit(&fixture.runtime.running()["web#0"], 1);
    until("the container restarts without the API server", || {
        fixture.runtime.running().contains_key("web#1")
    })
    .await;

    // The job was deleted meanwhile.
    fixture.api.set_unavailable(false);
    fixture.delete("job", 0);
    until("the job is gone", || fixture.api.get("pods", "default/job").is_none()).await;
    until("the restart count is reported", || {
        let pod = fixture.api.get("pods", "default/web").unwrap();
        pod["status"]["containerStatuses"][0]["restartCount"] == 1
    })
    .await;
    assert!(!fixture.runtime.calls().contains(&"start job#1".to_owned()));
    // The running pod with `restartPolicy: Never` was not treated as lost.
    assert_eq!(fixture.phase("task"), "Running");
    assert!(fixture.runtime.running().contains_key("task#0"));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_failures_are_reported_in_pod_status() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.api.put(
        "pods",
        pod("image", json!({"containers": [{"name": "a", "image": "missing:1"}]})),
    );
    let variable = json!([{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "none", "key": "k"}}}]);
    fixture.api.put(
        "pods",
        pod(
            "config",
            json!({"containers": [{"name": "a", "image": "a", "env": variable}]}),
        ),
    );
    let greedy = json!({"requests": {"cpu": "100"}});
    fixture.api.put(
        "pods",
        pod(
            "greedy",
            json!({"containers": [{"name": "a", "image": "a", "resources": greedy}]}),
        ),
    );
    until("ErrImagePull is reported", || {
        fixture.waiting_reason("image") == "ErrImagePull"
    })
    .await;
    until("ImagePullBackOff is reported", || {
        fixture.waiting_reason("image") == "ImagePullBackOff"
    })
    .await;
    until("the missing ConfigMap is reported", || {
        fixture.waiting_reason("config") == "CreateContainerConfigError"
    })
    .await;
    until("the oversized pod is rejected", || fixture.phase("greedy") == "Failed").await;
    let refused = fixture.api.get("pods", "default/greedy").unwrap();
    assert_eq!(refused["status"]["reason"], "OutOfcpu");

    let crowd: Value = (0..257)
        .map(|n| json!({"name": format!("c{n}"), "image": "a"}))
        .collect();
    fixture.api.put("pods", pod("crowd", json!({"containers": crowd})));
    until("the pod with too many containers is rejected", || {
        fixture.api.get("pods", "default/crowd").unwrap()["status"]["reason"] == "PodTooLarge"
    })
    .await;
    // Its controller would replace a failed pod at once.
    assert_eq!(fixture.phase("crowd"), "Pending");
    fixture.api.change("pods", "default/crowd", |pod| {
        pod["metadata"]["deletionTimestamp"] = json!("2025-01-01T00:00:00Z");
        pod["metadata"]["deletionGracePeriodSeconds"] = json!(30);
    });
    until("the rejected pod is deleted", || {
        fixture.api.get("pods", "default/crowd").is_none()
    })
    .await;

    // The container starts once the ConfigMap exists.
    fixture.api.put(
        "configmaps",
        json!({"metadata": {"name": "none", "namespace": "default"}, "data": {"k": "v"}}),
    );
    until("the pod is ready", || fixture.is_ready("config")).await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_liveness_probe_restarts_the_container() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let probe = json!({"exec": {"command": ["alive"]}, "periodSeconds": 1, "failureThreshold": 1});
    let web = json!({"containers": [{"name": "web", "image": "a", "livenessProbe": probe}]});
    fixture.api.put("pods", pod("web", web));
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.runtime.set_exit_code("alive", 1);
    // The new instance may be killed again at once.
    until("the container restarts", || {
        fixture.runtime.calls().contains(&"start web#1".to_owned())
    })
    .await;
    fixture.runtime.set_exit_code("alive", 0);
    until("the Unhealthy Event exists", || {
        fixture.event_reasons("web").contains(&"Unhealthy".to_owned())
    })
    .await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn static_pod_runs_and_gets_a_mirror_pod() {
    let Some(fixture) = Fixture::new() else { return };
    std::fs::create_dir_all(fixture.path("manifests")).unwrap();
    let manifest =
        "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web\nspec:\n  containers:\n  - name: web\n    image: a:1\n";
    std::fs::write(fixture.path("manifests/web.yaml"), manifest).unwrap();
    // Static pods need no API server.
    fixture.api.set_unavailable(true);
    let kubelet = fixture.start();
    until("the static pod runs", || {
        fixture.runtime.running().contains_key("web#0")
    })
    .await;
    fixture.api.set_unavailable(false);
    until("the mirror pod is ready", || fixture.is_ready("web-n1")).await;
    std::fs::remove_file(fixture.path("manifests/web.yaml")).unwrap();
    until("the static pod stops", || fixture.runtime.running().is_empty()).await;
    until("the mirror pod is deleted", || {
        fixture.api.get("pods", "default/web-n1").is_none()
    })
    .await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_limit_is_resized_in_place() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let resources = |memory: &str| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
    let web = json!({"containers": [{"name": "web", "image": "a", "resources": resources("64Mi")}]});
    fixture.api.put("pods", pod("web", web));
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.api.change("pods", "default/web", |pod| {
        pod["spec"]["containers"][0]["resources"] = resources("128Mi");
        pod["metadata"]["generation"] = json!(2);
    });
    let call = format!("update web#0 to {} bytes", 128 << 20);
    until("the memory limit is raised", || fixture.runtime.calls().contains(&call)).await;
    assert_eq!(fixture.runtime.running().len(), 1);
    kubelet.stop().await;
}

#[tokio::test]
async fn node_shutdown_terminates_critical_pods_last() {
    let Some(fixture) = Fixture::new() else { return };
    let tuning = Tuning {
        shutdown_fails_pods: true,
        ..Tuning::default()
    };
    let kubelet = fixture.start_tuned(Features::V1_34, tuning);
    let one = || json!([{"name": "web", "image": "a"}]);
    let important = json!({"containers": one(), "priority": 2_000_000_000, "terminationGracePeriodSeconds": 3});
    fixture.api.put("pods", pod("important", important));
    let usual = json!({"containers": one(), "terminationGracePeriodSeconds": 600});
    fixture.api.put("pods", pod("usual", usual));
    until("both pods are ready", || {
        fixture.is_ready("important") && fixture.is_ready("usual")
    })
    .await;
    // The runtime is told what is left of the grace period, so real time must not count.
    tokio::time::pause();
    kubelet.handle().shutdown().await;
    tokio::time::resume();
    let stops: Vec<String> = fixture.runtime.calls();
    let stops: Vec<&String> = stops.iter().filter(|call| call.starts_with("stop web")).collect();
    assert_eq!(stops[0], "stop web#0 in 20");
    assert_eq!(stops[1], "stop web#0 in 3");
    for name in ["important", "usual"] {
        let status = fixture.api.get("pods", &format!("default/{name}")).unwrap()["status"].clone();
        assert_eq!(
            (&status["phase"], &status["reason"]),
            (&json!("Failed"), &json!("Terminated"))
        );
    }
    fixture.api.put("pods", pod("late", json!({"containers": one()})));
    until("the new pod is rejected", || fixture.phase("late") == "Failed").await;
    until("the node reports the shutdown", || {
        let facts = kubelet.handle().node_status().borrow().clone();
        facts.not_ready.as_deref() == Some("node is shutting down")
    })
    .await;
    kubelet.stop().await;
}

//! With the default settings, a host shutdown stops pods gracefully, and they run again afterwards.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_kubelet::{VolumeImage, VolumeStore};
use engenho_mounts::Volumes;
use parking_lot::Mutex;
use serde_json::json;

use crate::it::{Fixture, pod, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_stop_gracefully_and_run_again_after_a_reboot() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let create = |name: &str, policy: &str| {
        let container = json!({"name": name, "image": "a", "lifecycle": {"preStop": {"exec": {"command": ["bye"]}}}});
        fixture.api.put(
            "pods",
            pod(name, json!({"restartPolicy": policy, "containers": [container]})),
        );
    };
    for (name, policy) in [("web", "Always"), ("job", "OnFailure"), ("once", "Never")] {
        create(name, policy);
        until("the pod is ready", || fixture.is_ready(name)).await;
    }

    // Every container answers the stop signal with exit code 0.
    kubelet.handle().shutdown().await;
    create("late", "Always");
    for (name, phase) in [("web", "Running"), ("job", "Running"), ("once", "Failed")] {
        until("the stop is reported", || {
            !fixture.is_ready(name) && fixture.phase(name) == phase
        })
        .await;
        assert!(fixture.runtime.calls().contains(&format!("exec bye in {name}#0")));
    }
    // Deletion still works. It also shows that the kubelet has seen the pod that was created before.
    fixture.delete("once", 1);
    until("the failed pod is gone", || {
        fixture.api.get("pods", "default/once").is_none()
    })
    .await;
    kubelet.stop().await;
    assert!(fixture.runtime.running().is_empty());
    assert_eq!(fixture.phase("late"), "Pending");

    let kubelet = fixture.start();
    for name in ["web", "job", "late"] {
        until("the pod runs after the reboot", || fixture.is_ready(name)).await;
    }
    assert!(fixture.runtime.running().contains_key("web#1"));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remount_restarts_pods_and_fails_those_that_cannot_restart() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    for (name, policy) in [("web", "Always"), ("once", "Never")] {
        let spec = json!({"restartPolicy": policy, "containers": [{"name": name, "image": "a"}]});
        fixture.api.put("pods", pod(name, spec));
        until("the pod is ready", || fixture.is_ready(name)).await;
    }
    for view in kubelet.handle().pods() {
        kubelet
            .handle()
            .remount(view.pod.metadata.uid.as_deref().unwrap(), "csi.example.com");
    }
    until("the pod runs again", || {
        fixture.runtime.running().contains_key("web#1") && fixture.is_ready("web")
    })
    .await;
    until("the other pod has failed", || fixture.phase("once") == "Failed").await;
    kubelet.stop().await;
}

/// A store with one volume. It gives its answers from the last to the first, and then the volume works.
struct FailingStore {
    directory: PathBuf,
    answers: Mutex<Vec<Result<bool, String>>>,
}

#[async_trait::async_trait]
impl VolumeStore for FailingStore {
    fn directory(&self) -> PathBuf {
        self.directory.clone()
    }

    async fn used_bytes(&self) -> u64 {
        0
    }

    fn images(&self) -> Vec<VolumeImage> {
        Vec::new()
    }

    async fn reclaim(&self, _: u64) -> bool {
        false
    }

    fn is_used_by(&self, _: &str, _: &Volumes) -> bool {
        true
    }

    async fn has_failed_device(&self, _: &str) -> Result<bool, String> {
        self.answers.lock().pop().unwrap_or(Ok(false))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_does_not_restart_on_a_failed_or_unknown_volume() {
    let Some(mut fixture) = Fixture::new() else { return };
    let store = Arc::new(FailingStore {
        directory: fixture.path("volumes"),
        answers: Mutex::default(),
    });
    fixture.volume_store = Some(store.clone());
    let kubelet = fixture.start();
    let containers = json!([{"name": "a", "image": "a"}, {"name": "b", "image": "a"}]);
    fixture.api.put(
        "pods",
        pod("web", json!({"restartPolicy": "Always", "containers": containers})),
    );
    until("the pod is ready", || fixture.is_ready("web")).await;
    *store.answers.lock() = vec![Ok(true), Err("no answer".to_owned())];
    fixture.runtime.exit(&fixture.runtime.running()["a#0"], 137);
    until("the container runs again", || {
        fixture.runtime.running().contains_key("a#1")
    })
    .await;
    assert!(
        !fixture.runtime.running().contains_key("b#0"),
        "the pod was not remounted first"
    );
    kubelet.stop().await;
}

//! In-place resize, and the other restarts that the kubelet itself causes.

use serde_json::{Value, json};

use crate::it::{Fixture, group_dirs, pod, until};

fn resources(memory: &str) -> Value {
    json!({"requests": {"memory": memory}, "limits": {"memory": memory}})
}

impl Fixture {
    fn update_container(&self, field: &str, value: Value) {
        self.api.change("pods", "default/web", |pod| {
            pod["spec"]["containers"][0][field] = value;
            pod["metadata"]["generation"] = json!(pod["metadata"]["generation"].as_i64().unwrap() + 1);
        });
    }

    fn status(&self) -> Value {
        self.api.get("pods", "default/web").unwrap()["status"].clone()
    }

    fn resize_condition(&self) -> Option<Value> {
        let conditions = self.status()["conditions"].as_array()?.clone();
        conditions.into_iter().find(|one| one["type"] == "PodResizeInProgress")
    }

    fn pod_memory_limit(&self) -> Option<u64> {
        let dirs = group_dirs(&format!("{}/kubepods/burstable/poduid-web", self.cgroup));
        let mut files = dirs
            .iter()
            .flat_map(|dir| ["memory.max", "memory.limit_in_bytes"].map(|file| dir.join(file)));
        files.find_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resize_with_restart_raises_the_pod_cgroup() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let web = json!({"name": "web", "image": "a", "resources": resources("64Mi"), "resizePolicy": policy});
    // The container exits with 0 when it is killed, and has to start again all the same.
    let spec = json!({"restartPolicy": "OnFailure", "containers": [web]});
    fixture.api.put("pods", pod("web", spec));
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.update_container("resources", resources("128Mi"));
    until("the container restarts", || {
        fixture.runtime.running().contains_key("web#1")
    })
    .await;
    assert_eq!(fixture.pod_memory_limit(), Some(128 << 20));
    until("the resize completes", || {
        fixture.event_reasons("web").contains(&"ResizeCompleted".to_owned()) && fixture.resize_condition().is_none()
    })
    .await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_limit_below_usage_is_reported_and_not_applied() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let web = json!({"name": "web", "image": "a", "resources": resources("64Mi")});
    fixture.api.put("pods", pod("web", json!({"containers": [web]})));
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.update_container("resources", resources("512Ki"));
    let failed = || fixture.resize_condition().filter(|one| one["reason"] == "Error");
    until("the resize fails", || failed().is_some()).await;
    let message = failed().unwrap()["message"].as_str().unwrap().to_owned();
    assert!(
        message.contains("memory limit (524288) below current usage"),
        "{message}"
    );
    assert_eq!(fixture.pod_memory_limit(), Some(64 << 20));
    assert!(!fixture.runtime.calls().iter().any(|call| call.starts_with("update")));
    fixture.update_container("resources", resources("32Mi"));
    until("a viable limit is applied", || fixture.resize_condition().is_none()).await;
    assert_eq!(fixture.pod_memory_limit(), Some(32 << 20));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_stays_ready_across_an_image_change() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    // The hook keeps the restart open long enough for a status in between to be written.
    let hook = json!({"postStart": {"sleep": {"seconds": 1}}});
    let spec = json!({"containers": [{"name": "web", "image": "a", "lifecycle": hook}]});
    fixture.api.put("pods", pod("web", spec));
    until("the pod is ready", || fixture.is_ready("web")).await;
    fixture.update_container("image", json!("b"));
    until("the new container is reported", || {
        assert!(fixture.is_ready("web"), "{}", fixture.status());
        fixture.status()["containerStatuses"][0]["restartCount"] == 1
    })
    .await;
    kubelet.stop().await;
}

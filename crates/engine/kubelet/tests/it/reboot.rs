//! With the default settings, a host shutdown stops pods gracefully, and they run again afterwards.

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

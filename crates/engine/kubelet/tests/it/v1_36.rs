//! Features that Kubernetes 1.36 turns on.

use engenho_features::{Features, KubernetesVersion};
use serde_json::json;

use crate::it::{Fixture, pod, until};

const FEATURES: Features = Features::for_version(KubernetesVersion::V1_36);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_containers_restart_across_kubelet_restarts() {
    let Some(fixture) = Fixture::new() else { return };
    let is_running = |name: &str| fixture.runtime.running().contains_key(name);
    let exit = |name: &str, code: i32| fixture.runtime.exit(&fixture.runtime.running()[name], code);
    let kubelet = fixture.start_with(FEATURES);
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let source = json!({"name": "source", "image": "a", "restartPolicy": "Never", "restartPolicyRules": rules});
    let spec = json!({
        "restartPolicy": "Never",
        "initContainers": [{"name": "init", "image": "a"}],
        "containers": [source, {"name": "other", "image": "a"}],
    });
    fixture.api.put("pods", pod("web", spec));
    until("the init container runs", || is_running("init#0")).await;
    exit("init#0", 0);
    until("the pod is ready", || fixture.is_ready("web")).await;
    kubelet.stop().await;

    exit("source#0", 42);
    let kubelet = fixture.start_with(FEATURES);
    until("the init container runs again", || is_running("init#1")).await;
    assert!(!is_running("other#0"));
    kubelet.stop().await;

    exit("init#1", 0);
    let kubelet = fixture.start_with(FEATURES);
    until("the pod runs again", || {
        is_running("source#1") && is_running("other#1") && fixture.is_ready("web")
    })
    .await;
    assert!(!fixture.runtime.calls().contains(&"stop sandbox".to_owned()));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_from_1_34_is_resized_at_pod_level_after_a_raise() {
    let Some(fixture) = Fixture::new() else { return };
    let resources = |memory: &str| json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
    let reported = || fixture.api.get("pods", "default/web").unwrap()["status"]["resources"].clone();
    let kubelet = fixture.start();
    let spec = json!({"resources": resources("64Mi"), "containers": [{"name": "web", "image": "a"}]});
    fixture.api.put("pods", pod("web", spec));
    until("the pod is ready", || fixture.is_ready("web")).await;
    kubelet.stop().await;

    let kubelet = fixture.start_with(FEATURES);
    until("the resources are reported", || reported() == resources("64Mi")).await;
    fixture.api.change("pods", "default/web", |pod| {
        pod["spec"]["resources"] = resources("128Mi");
        pod["metadata"]["generation"] = json!(2);
    });
    until("the resize completes", || reported() == resources("128Mi")).await;
    let calls = fixture.runtime.calls();
    assert_eq!(calls.iter().filter(|call| call.starts_with("update")).count(), 1);
    assert!(fixture.runtime.running().contains_key("web#0"));
    kubelet.stop().await;
}

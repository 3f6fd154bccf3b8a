//! Deleted pods stop. Their containers ignore the stop signal, and their own grace period outlasts the test.

use serde_json::{Value, json};

use crate::it::{Fixture, pod, until};

fn slow(name: &str, more: &Value) -> Value {
    let mut container = json!({"name": name, "image": "a"});
    container
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().cloned().unwrap_or_default());
    pod(
        name,
        json!({"terminationGracePeriodSeconds": 1800, "containers": [container]}),
    )
}

impl Fixture {
    async fn run(&self, pod: Value) {
        self.runtime.ignore_stop_signal();
        let name = pod["metadata"]["name"].as_str().unwrap().to_owned();
        self.api.put("pods", pod);
        until("the pod is ready", || self.is_ready(&name)).await;
    }

    /// Returns the hooks and StopContainer calls of a container.
    fn stops(&self, name: &str) -> Vec<String> {
        let mut calls = self.runtime.calls();
        calls.retain(|call| {
            call.contains(&format!(" {name}#")) && (call.starts_with("exec") || call.starts_with("stop"))
        });
        calls
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_pod_has_no_grace_period_and_its_successor_is_admitted() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    // Two such pods do not fit on the node.
    let large = json!({"resources": {"requests": {"cpu": "3"}}, "ports": [{"containerPort": 80, "hostPort": 80}]});
    let mut first = slow("db", &large);
    first["spec"]["initContainers"] = json!([{"name": "side", "image": "a", "restartPolicy": "Always"}]);
    fixture.run(first).await;
    // The last state has no deletion timestamp, as from an API server of an earlier release.
    fixture.api.remove("pods", "default/db");
    let mut second = slow("next", &large);
    second["metadata"]["name"] = json!("db");
    fixture.run(second).await;
    until("only the successor runs", || {
        fixture.runtime.running().keys().eq(["next#0"])
    })
    .await;
    assert_eq!(fixture.stops("db"), ["stop db#0 in 2"]);
    assert_eq!(fixture.stops("side"), ["stop side#0 in 2"]);
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shorter_grace_period_repeats_neither_hook_nor_signal() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let pre_stop = |hook: Value| json!({"lifecycle": {"preStop": hook}});
    fixture
        .run(slow("signalled", &pre_stop(json!({"exec": {"command": ["bye"]}}))))
        .await;
    fixture
        .run(slow("hooked", &pre_stop(json!({"sleep": {"seconds": 1700}}))))
        .await;
    for name in ["signalled", "hooked"] {
        fixture.delete(name, 1800);
    }
    until("both pods are terminating", || {
        fixture.stops("signalled").len() == 2 && fixture.event_reasons("hooked").contains(&"Killing".to_owned())
    })
    .await;
    for name in ["signalled", "hooked"] {
        fixture.delete(name, 1);
    }
    until("both pods are gone", || fixture.api.all("pods").is_empty()).await;
    let calls = fixture.stops("signalled");
    assert_eq!(
        (calls.len(), &*calls[0], &*calls[2]),
        (3, "exec bye in signalled#0", "stop signalled#0 in 0")
    );
    assert_eq!(fixture.stops("hooked"), ["stop hooked#0 in 2"]);
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_removed_while_the_kubelet_is_down_has_no_grace_period() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.run(slow("known", &Value::Null)).await;
    fixture.run(slow("orphan", &Value::Null)).await;
    let checkpoints = || std::fs::read_dir(fixture.path("kubelet/agent")).unwrap().flatten();
    until("both pods are checkpointed", || {
        checkpoints()
            .filter(|file| file.path().extension().is_some_and(|end| end == "json"))
            .count()
            == 2
    })
    .await;
    kubelet.stop().await;
    for file in checkpoints().filter(|file| file.file_name().to_string_lossy().contains("orphan")) {
        std::fs::remove_file(file.path()).unwrap();
    }
    for name in ["known", "orphan"] {
        fixture.api.remove("pods", &format!("default/{name}"));
    }
    let kubelet = fixture.start();
    until("nothing runs", || fixture.runtime.running().is_empty()).await;
    assert_eq!(fixture.stops("known"), ["stop known#0 in 2"]);
    assert_eq!(fixture.stops("orphan"), ["stop orphan#0 in 2"]);
    kubelet.stop().await;
}

/// The PLEG finds the sandboxes while housekeeping finds the directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orphans_that_are_found_twice_are_stopped_once() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let names: Vec<String> = (0..20).map(|index| format!("orphan{index}")).collect();
    for name in &names {
        fixture.run(slow(name, &Value::Null)).await;
    }
    kubelet.stop().await;
    std::fs::rename(fixture.path("kubelet/agent"), fixture.path("lost")).unwrap();
    for name in &names {
        fixture.api.remove("pods", &format!("default/{name}"));
    }
    let kubelet = fixture.start();
    until("nothing runs", || fixture.runtime.running().is_empty()).await;
    for name in &names {
        assert_eq!(fixture.stops(name), [format!("stop {name}#0 in 2")]);
    }
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_missing_from_a_stale_list_keeps_running() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.run(slow("db", &Value::Null)).await;
    until("the pod is checkpointed", || {
        let mut files = std::fs::read_dir(fixture.path("kubelet/agent")).unwrap().flatten();
        files.any(|file| file.path().extension().is_some_and(|end| end == "json"))
    })
    .await;
    kubelet.stop().await;
    fixture.api.omit_from_streaming_lists("default/db");
    fixture.api.serve_stale_lists(1);
    let kubelet = fixture.start();
    // This pod starts only after the list has been handled.
    fixture.run(slow("next", &Value::Null)).await;
    assert!(fixture.stops("db").is_empty());
    assert!(fixture.runtime.running().contains_key("db#0"));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminating_pod_does_not_start_again_after_a_reboot() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    fixture.run(slow("db", &Value::Null)).await;
    fixture.delete("db", 1800);
    until("the deletion is checkpointed", || {
        let mut files = std::fs::read_dir(fixture.path("kubelet/agent")).unwrap().flatten();
        let is_saved = |file: &std::fs::DirEntry| file.path().extension().is_some_and(|end| end == "json");
        files.any(|file| {
            is_saved(&file) && std::fs::read_to_string(file.path()).is_ok_and(|text| text.contains("deletionTimestamp"))
        })
    })
    .await;
    kubelet.stop().await;
    fixture.runtime.exit(&fixture.runtime.running()["db#0"], 255);
    fixture.api.set_unavailable(true);
    let kubelet = fixture.start();
    until("the sandbox is stopped", || {
        fixture.runtime.calls().contains(&"stop sandbox".to_owned())
    })
    .await;
    assert!(!fixture.runtime.calls().contains(&"start db#1".to_owned()));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_static_pod_starts_after_the_earlier_one_has_stopped() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.runtime.ignore_stop_signal();
    std::fs::create_dir_all(fixture.path("manifests")).unwrap();
    let write = |container: &str| {
        let spec = json!({"terminationGracePeriodSeconds": 3, "containers": [{"name": container, "image": "a:1"}]});
        let manifest = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": spec});
        std::fs::write(fixture.path("db.json"), manifest.to_string()).unwrap();
        std::fs::rename(fixture.path("db.json"), fixture.path("manifests/db.json")).unwrap();
    };
    write("old");
    let kubelet = fixture.start();
    until("the first pod runs", || fixture.runtime.running().contains_key("old#0")).await;
    write("newer");
    until("the second pod runs", || {
        fixture.runtime.running().contains_key("newer#0")
    })
    .await;
    assert_eq!(fixture.runtime.running().len(), 1);
    assert_eq!(fixture.stops("old").len(), 1);
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_dir_is_kept_after_a_failover_but_not_after_a_deletion() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    for name in ["moved", "deleted"] {
        let container = json!({"name": name, "image": "a", "volumeMounts": [{"name": "work", "mountPath": "/work"}]});
        let volumes = json!([{"name": "work", "emptyDir": {}}]);
        let spec = json!({"containers": [container], "volumes": volumes});
        fixture.api.put("pods", pod(name, spec));
        until("the pod is ready", || fixture.is_ready(name)).await;
        let key = format!("default/{name}");
        let stored = fixture.api.get("pods", &key).unwrap();
        let dir = fixture
            .path("kubelet/pods")
            .join(stored["metadata"]["uid"].as_str().unwrap());
        std::fs::write(dir.join("volumes/kubernetes.io~empty-dir/work/frame"), name).unwrap();
        if name == "moved" {
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "MachineDown"});
            fixture.api.change("pods", &key, |pod| {
                pod["status"]["conditions"].as_array_mut().unwrap().push(condition);
            });
        }
        fixture.delete(name, 1);
        until("the pod is cleaned up", || !dir.exists()).await;
    }
    let kept = std::fs::read_dir(fixture.path("kubelet/kept-empty-dirs")).unwrap();
    let kept = Vec::from_iter(kept.map(|entry| entry.unwrap().path()));
    let read = |dir: &std::path::PathBuf| std::fs::read_to_string(dir.join("work/frame")).unwrap();
    assert_eq!(Vec::from_iter(kept.iter().map(read)), ["moved"]);
    let warnings = kubelet.handle().disk_findings();
    assert!(warnings[0].message.contains(kept[0].to_str().unwrap()), "{warnings:?}");
    kubelet.stop().await;
}

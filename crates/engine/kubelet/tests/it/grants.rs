//! What a pod gets only with a grant on its Namespace: GPUs without an allocation, private images, and a start without
//! its SELinux label.

use engenho_apimachinery::pod_grants::{
    CDI_ANNOTATIONS, GPU_SHARING, IMAGES, NO_SELINUX_LABELS, PENDING, RECORDED, STATE, VISIBLE_DEVICES,
};
use engenho_content::testing::{Access, TestImage, TestRegistry};
use engenho_content::{Credentials, Images, ImagesOptions};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::it::{Fixture, pod, until};

fn annotate(fixture: &Fixture, namespace: &str, (key, value): (&str, &str)) {
    let metadata = json!({"name": namespace, "annotations": {key: value}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    fixture.api.put("namespaces", namespace);
}

/// Creates a pod in a namespace, with one container of the same name.
fn create(fixture: &Fixture, namespace: &str, name: &str, mut container: Value, mut spec: Value) {
    container["name"] = json!(name);
    if container["image"].is_null() {
        container["image"] = json!("a");
    }
    spec["containers"] = json!([container]);
    let mut pod = pod(name, spec);
    pod["metadata"]["namespace"] = json!(namespace);
    fixture.api.put("pods", pod);
}

async fn until_running(fixture: &Fixture, name: &str) {
    until(name, || fixture.runtime.running().contains_key(&format!("{name}#0"))).await;
}

async fn until_refused(fixture: &Fixture, namespace: &str, name: &str, remedy: &str) {
    until(name, || {
        let pod = fixture.api.get("pods", &format!("{namespace}/{name}")).unwrap();
        let message = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"];
        message.as_str().is_some_and(|message| message.contains(remedy))
    })
    .await;
    assert!(!fixture.runtime.running().contains_key(&format!("{name}#0")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_managers_and_granted_namespaces_see_unallocated_gpus() {
    let Some(fixture) = Fixture::new() else { return };
    annotate(&fixture, "kube-system", (STATE, PENDING));
    annotate(&fixture, "media", (GPU_SHARING, "true"));
    let kubelet = fixture.start();
    let all = json!({"env": [{"name": VISIBLE_DEVICES, "value": "all"}]});
    create(&fixture, "default", "upgrading", all.clone(), json!({}));
    until_running(&fixture, "upgrading").await;
    assert_eq!(fixture.runtime.gpus("upgrading").as_deref(), Some("all"));

    annotate(&fixture, "kube-system", (STATE, RECORDED));
    let mounting = json!({"volumeMounts": [{"name": "host", "mountPath": "/host"}]});
    let host = |name: &str| {
        let path = json!({"path": fixture.path(name), "type": "DirectoryOrCreate"});
        json!({"volumes": [{"name": "host", "hostPath": path}]})
    };
    for (namespace, name, container, spec, expected) in [
        ("default", "asks", all.clone(), json!({}), Some("void")),
        ("default", "image", json!({}), json!({}), Some("void")),
        ("default", "films", mounting.clone(), host("films"), Some("void")),
        ("default", "exporter", mounting, host("pod-resources"), None),
        ("media", "shares", all, json!({}), Some("all")),
    ] {
        create(&fixture, namespace, name, container, spec);
        until_running(&fixture, name).await;
        assert_eq!(fixture.runtime.gpus(name).as_deref(), expected, "{name}");
    }
    until("the Event that names the way out", || {
        fixture.event_reasons("asks").contains(&"GPUsWithheld".to_owned())
    })
    .await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_handler_gives_gpus_only_to_allocations_and_device_agents() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.runtime.pass_for_embedded();
    annotate(&fixture, "media", (GPU_SHARING, "true"));
    let kubelet = fixture.start();
    let plugins = fixture.path("kubelet/device-plugins");
    let accepts = || std::os::unix::net::UnixStream::connect(plugins.join("kubelet.sock")).is_ok();
    until("the registration socket", accepts).await;
    let _plugin = engenho_kubelet::testing::offer_device(&plugins, None).await.unwrap();
    let facts = kubelet.handle().node_status();
    until("the device", || {
        facts.borrow().devices.values().any(|count| count.allocatable == 1)
    })
    .await;

    let all = json!([{"name": VISIBLE_DEVICES, "value": "all"}]);
    let allocated = json!({"env": all, "resources": {"limits": {"example.com/gpu": 1}}});
    let agent = json!({"volumeMounts": [{"name": "host", "mountPath": "/host"}]});
    let privileged = json!({"privileged": true});
    for (name, container, expected) in [
        ("allocated", allocated, true),
        ("plugin", agent, true),
        ("daemon", json!({"env": all, "securityContext": privileged}), true),
        ("vpn", json!({"securityContext": privileged}), false),
        ("asks", json!({"env": all}), false),
    ] {
        let spec = json!({"volumes": [{"name": "host", "hostPath": {"path": plugins}}]});
        create(&fixture, "media", name, container, spec);
        until_running(&fixture, name).await;
        assert_eq!(
            fixture.runtime.calls().contains(&format!("gpus {name}")),
            expected,
            "{name}"
        );
    }
    assert_eq!(fixture.runtime.gpus("allocated").as_deref(), Some("one"));
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cdi_annotations_reach_the_runtime_only_with_a_grant() {
    const KEY: &str = "cdi.k8s.io/gpu";
    let Some(fixture) = Fixture::new() else { return };
    annotate(&fixture, "kube-system", (STATE, RECORDED));
    annotate(&fixture, "media", (CDI_ANNOTATIONS, "true"));
    let kubelet = fixture.start();
    for (namespace, name, is_passed) in [("default", "asks", false), ("media", "granted", true)] {
        let mut pod = pod(name, json!({"containers": [{"name": name, "image": "a"}]}));
        pod["metadata"]["namespace"] = json!(namespace);
        pod["metadata"]["annotations"] = json!({KEY: "nvidia.com/gpu=all"});
        fixture.api.put("pods", pod);
        until_running(&fixture, name).await;
        assert_eq!(fixture.runtime.has_sandbox_annotation(name, KEY), is_passed, "{name}");
    }
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selinux_label_that_cannot_be_applied_refuses_the_container() {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.runtime.pass_for_embedded();
    annotate(&fixture, "kube-system", (STATE, RECORDED));
    annotate(&fixture, "old", (NO_SELINUX_LABELS, "true"));
    let with = |options: Value| json!({"securityContext": {"seLinuxOptions": options}});
    let level = with(json!({"level": "s0:c1"}));
    let kubelet = fixture.start();
    create(&fixture, "default", "off", json!({}), level.clone());
    until_running(&fixture, "off").await;
    kubelet.stop().await;

    fixture.selinux = true;
    let kubelet = fixture.start();
    create(&fixture, "default", "confined", json!({}), level.clone());
    create(
        &fixture,
        "default",
        "addon",
        with(json!({"type": "spc_t"})),
        level.clone(),
    );
    create(&fixture, "old", "granted", level, json!({}));
    until_refused(&fixture, "default", "confined", NO_SELINUX_LABELS).await;
    until_running(&fixture, "addon").await;
    until_running(&fixture, "granted").await;
    kubelet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_image_needs_credentials_or_a_grant_in_each_namespace() {
    let Some(mut fixture) = Fixture::new() else { return };
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("app:1", &TestImage::noise(1_000, 0));
    registry.allow(Access::Basic("u".into(), "p".into()));
    let options = ImagesOptions {
        reserve_bytes: 0,
        ..ImagesOptions::new(fixture.path("images"))
    };
    let images = Images::open(options).unwrap();
    let credentials = Credentials::from_auth_config("u", "p", "", "", "").unwrap();
    let id = images.pull(&name, credentials, None).await.unwrap().id.to_string();
    fixture.runtime.add_image(&name, id.clone());
    fixture.runtime.add_image("alias:1", id);
    let container = json!({"image": name});

    // A kubelet that does not check starts the first container, as an earlier release did.
    let kubelet = fixture.start();
    create(&fixture, "earlier", "earlier", container.clone(), json!({}));
    until_running(&fixture, "earlier").await;
    kubelet.stop().await;

    fixture.image_store = Some(images.clone());
    let config = json!({registry.address.to_string(): {"username": "u", "password": "p"}});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/dockercfg",
        "metadata": {"name": "s", "namespace": "owner", "uid": "s1"},
        "data": {".dockercfg": ByteString(config.to_string().into_bytes())}});
    fixture.api.put("secrets", secret);
    annotate(&fixture, "granted", (IMAGES, &format!("{}/app", registry.address)));
    let kubelet = fixture.start();
    let secrets = json!({"imagePullSecrets": [{"name": "s"}]});
    create(&fixture, "owner", "owner", container.clone(), secrets);
    for namespace in ["granted", "stranger"] {
        create(&fixture, namespace, namespace, container.clone(), json!({}));
    }
    create(&fixture, "earlier", "replacement", container, json!({}));
    let alias = json!({"image": "alias:1", "imagePullPolicy": "Never"});
    create(&fixture, "stranger", "alias", alias, json!({}));
    for name in ["owner", "granted", "replacement"] {
        until_running(&fixture, name).await;
    }
    for name in ["stranger", "alias"] {
        until_refused(&fixture, "stranger", name, IMAGES).await;
    }
    assert_eq!(
        json!(images.find(&name).unwrap().namespaces),
        json!(["earlier", "owner"])
    );
    kubelet.stop().await;
}

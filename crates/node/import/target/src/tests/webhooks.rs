//! The start of admission webhooks. Each names a port that its Service lacks, so every call fails before it connects.

use engenho_controller_runtime::testing::member;
use revoada_core::Role;

use super::*;
use crate::webhooks::dependencies::{NAMED_DELAY_MS, NEIGHBOUR_DELAY_MS};
use crate::webhooks::{FAIL_OPEN_WAIT_MS, WAIVER_MS_MAX};

fn deployment(name: &str) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod_spec()});
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
    object(
        "apps/v1",
        "Deployment",
        &format!("default/{name}"),
        json!({"spec": spec}),
    )
}

/// Returns the configuration, Service and Deployment of a webhook.
fn webhook(kind: &str, name: &str, policy: &str, resources: &str) -> Vec<Value> {
    let webhooks = json!({"webhooks": [{
        "name": "hook.x.test", "failurePolicy": policy, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": name}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": [resources]}],
    }]});
    let service = json!({"spec": {"selector": {"app": name}, "ports": [{"port": 1}]}});
    vec![
        object(
            "admissionregistration.k8s.io/v1",
            &format!("{kind}WebhookConfiguration"),
            name,
            webhooks,
        ),
        object("v1", "Service", &format!("default/{name}"), service),
        deployment(name),
    ]
}

impl Target {
    /// Returns the apps that have a pod.
    fn started(&self) -> Vec<String> {
        let server = self.world.api.loopback();
        let pods = server.list("/registry/core/pods/").unwrap();
        pods.map(|pod| pod.unwrap()["metadata"]["labels"]["app"].as_str().unwrap().to_owned())
            .collect()
    }

    async fn has_node_after_join(&mut self, number: u8) -> bool {
        self.world
            .members
            .change(|members| members.push(member(number, Role::Worker)));
        self.restart_controllers().await;
        self.stored(&format!("core/nodes/n{number}")).is_object()
    }

    async fn remove_webhook(&mut self, name: &str) {
        let path = format!("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/{name}");
        assert_eq!(self.world.send("DELETE", &path, Value::Null).await.0, 200);
        self.restart_controllers().await;
    }
}

#[tokio::test(start_paused = true)]
async fn webhook_that_matches_everything_starts_alone() {
    for (kind, resources) in [("Mutating", "*/*"), ("Validating", "*/*"), ("Validating", "pods")] {
        let mut target = Target::begun().await;
        target
            .copy(&[webhook(kind, "hook", "Fail", resources), vec![deployment("web")]].concat())
            .await;
        target.finish().await;
        assert_eq!(target.started(), ["hook"]);
        assert_eq!(target.warning(), "");
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_webhooks_that_block_each_other_is_waived() {
    let mut target = Target::begun().await;
    target
        .copy(
            &["a", "b"]
                .map(|name| webhook("Mutating", name, "Fail", "pods"))
                .concat(),
        )
        .await;
    target.finish().await;
    let first = target.started();
    assert_eq!(first.len(), 1);
    target.remove_webhook(&first[0]).await;
    assert_eq!(target.started(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn waiver_lets_members_join_but_excludes_users_and_expires() {
    let mut target = Target::begun().await;
    target.copy(&webhook("Validating", "hook", "Fail", "*/*")[..2]).await;
    for number in [1, 2] {
        assert!(target.has_node_after_join(number).await);
        let label = json!({"metadata": {"labels": {"pass": number.to_string()}}});
        assert_eq!(
            target.world.send("PATCH", "/api/v1/nodes/n1", label).await.0 == 200,
            number == 1
        );
        let (_, refusal) = target
            .world
            .send(
                "POST",
                "/apis/apps/v1/namespaces/default/deployments",
                deployment("hook"),
            )
            .await;
        assert_contains(&refusal.to_string(), "failed calling webhook");
        target.finish().await;
    }
    assert_contains(&target.warning(), "behind default/hook");
    target.world.clock.0.fetch_add(WAIVER_MS_MAX, Ordering::SeqCst);
    target.restart_controllers().await;
    assert!(!target.has_node_after_join(3).await);
}

#[tokio::test(start_paused = true)]
async fn pods_wait_a_while_for_a_webhook_that_fails_open() {
    let mut target = Target::begun().await;
    let mut objects = [webhook("Mutating", "hook", "Ignore", "pods"), vec![deployment("web")]].concat();
    objects[2]["spec"]["template"]["spec"]["nodeSelector"] = json!({"no": "node"});
    target.copy(&objects).await;
    target.finish().await;
    assert_eq!(target.started(), ["hook"]);
    target.world.clock.0.fetch_add(FAIL_OPEN_WAIT_MS, Ordering::SeqCst);
    target.restart_controllers().await;
    assert_eq!(target.started(), ["hook", "web"]);
    assert_eq!(target.warning(), "");
}

#[tokio::test(start_paused = true)]
async fn stalled_webhook_gets_the_unchanged_workloads_that_it_may_need() {
    let mut target = Target::begun().await;
    let mut objects = webhook("Validating", "hook", "Fail", "pods");
    let pod = &mut objects[2]["spec"]["template"]["spec"];
    pod["nodeSelector"] = json!({"no": "node"});
    pod["containers"][0]["envFrom"] = json!([{"secretRef": {"name": "urls"}}]);
    let url = data_encoding::BASE64.encode(b"postgres://app@db.data.svc:5432,edited");
    objects.push(object("v1", "Secret", "default/urls", json!({"data": {"url": url}})));
    objects.extend([core("Namespace", "data"), deployment("worker")]);
    for (namespace, name) in [
        ("data", "db"),
        ("data", "other"),
        ("default", "cache"),
        ("default", "edited"),
    ] {
        let mut parts = webhook("", name, "", "").split_off(1);
        parts[1]["kind"] = "StatefulSet".into();
        for part in &mut parts {
            part["metadata"]["namespace"] = namespace.into();
        }
        objects.extend(parts);
    }
    target.copy(&objects).await;
    target.finish().await;
    let edit = json!({"spec": {"template": {"spec": {"hostPID": true}}}});
    let path = "/apis/apps/v1/namespaces/default/statefulsets/edited";
    assert_eq!(target.world.send("PATCH", path, edit).await.0, 200);

    // The time before its container starts does not count.
    target.world.clock.0.fetch_add(NEIGHBOUR_DELAY_MS, Ordering::SeqCst);
    target.restart_controllers().await;
    let server = target.world.api.loopback();
    let pod = server.list("/registry/core/pods/").unwrap().next().unwrap().unwrap();
    let path = format!(
        "/api/v1/namespaces/default/pods/{}/status",
        engenho_apiserver::object::name(&pod)
    );
    let state = json!({"running": {"startedAt": engenho_apimachinery::time::seconds(server.now_unix_ms())}});
    let status = json!({"status": {"containerStatuses": [{"name": "main", "state": state}]}});
    assert_eq!(target.world.send("PATCH", &path, status).await.0, 200);
    for (step_ms, started) in [
        (0, "hook"),
        (NAMED_DELAY_MS, "db hook"),
        (NEIGHBOUR_DELAY_MS, "db cache hook"),
    ] {
        target.world.clock.0.fetch_add(step_ms, Ordering::SeqCst);
        target.restart_controllers().await;
        assert_eq!(target.started().join(" "), started);
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_the_source_passes_a_webhook_until_the_finish() {
    let target = Target::begun().await;
    let objects = [
        core("ConfigMap", &format!("kube-system/{BASELINE}")),
        core("ConfigMap", "kube-system/other"),
    ];
    target
        .copy(&[webhook("Validating", "hook", "Fail", "configmaps"), objects.to_vec()].concat())
        .await;
    for (name, code) in [(BASELINE, 200), ("other", 500)] {
        let path = format!("/api/v1/namespaces/kube-system/configmaps/{name}");
        assert_eq!(
            target.world.send("PATCH", &path, json!({"data": {"a": "b"}})).await.0,
            code
        );
    }
}

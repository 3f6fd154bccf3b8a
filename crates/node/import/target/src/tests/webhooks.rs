//! The start of admission webhooks. Each names a port that its Service lacks, so every call fails before it connects.

use engenho_controller_testing::member;
use revoada_core::Role;

use super::*;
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
async fn of_two_webhooks_that_block_each_other_only_the_named_one_starts() {
    let mut target = Target::begun().await;
    target
        .copy(
            &["a", "b"]
                .map(|name| webhook("Mutating", name, "Fail", "pods"))
                .concat(),
        )
        .await;
    target.finish().await;
    assert!(target.started().is_empty());
    target.client.finish(false, &["default/b".to_owned()]).await.unwrap();
    target.restart_controllers().await;
    assert_eq!(target.started(), ["b"]);
    target.remove_webhook("b").await;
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
async fn only_named_and_unchanged_workloads_start_without_a_webhook() {
    let mut target = Target::begun().await;
    let mut objects = webhook("Validating", "hook", "Fail", "pods");
    objects[2]["spec"]["template"]["spec"]["nodeSelector"] = json!({"no": "node"});
    objects.extend(["web", "worker"].map(deployment));
    for name in ["db", "edited"] {
        let mut set = deployment(name);
        set["kind"] = "StatefulSet".into();
        objects.push(set);
    }
    target.copy(&objects).await;
    for unknown in ["db", "default/none"] {
        let refusal = target.client.finish(false, &[unknown.to_owned()]).await.unwrap_err();
        assert_contains(&refusal.to_string(), "there is no Deployment");
    }
    target
        .client
        .finish(false, &["default/worker".to_owned()])
        .await
        .unwrap();
    target.restart_controllers().await;
    assert_eq!(target.started(), ["hook", "worker"]);

    target.term.take().unwrap().stop().await;
    let named = ["default/db", "default/edited"].map(str::to_owned);
    target.client.finish(false, &named).await.unwrap();
    let edit = json!({"spec": {"template": {"spec": {"hostPID": true}}}});
    let path = "/apis/apps/v1/namespaces/default/statefulsets/edited";
    assert_eq!(target.world.send("PATCH", path, edit).await.0, 200);
    target.restart_controllers().await;
    assert_eq!(target.started(), ["db", "hook", "worker"]);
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

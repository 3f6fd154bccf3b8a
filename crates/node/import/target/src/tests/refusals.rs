//! Requests that are refused.

use super::*;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, part: &str) {
    assert!(
        matches!(&result, Err(Error::Refused(text)) if text.contains(part)),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn unfit_target_is_refused_without_a_write() {
    let mut target = Target::empty().await;
    target.restart_controllers().await;
    let (client, revision) = (&target.client, target.revision());
    let facts = client.facts().await.unwrap();
    assert_eq!((facts.obstacle, facts.nodes.len(), facts.pod_cidrs.len()), (None, 1, 2));
    let own = target.stored("core/namespaces/kube-system");
    assert_refused(
        client.begin(&source(own["metadata"]["uid"].as_str().unwrap())).await,
        "itself",
    );
    target.world.api.options().store_quota.set(1 << 20);
    let large = Begin {
        objects: 5_000,
        ..source("old")
    };
    assert_refused(client.begin(&large).await, "--store-quota");
    assert_refused(client.write(1, &[core("Namespace", "a")]).await, "no import has begun");
    assert_refused(client.finish(true, &[]).await, "no import has begun");
    assert_eq!(target.revision(), revision);

    target
        .world
        .create("/api/v1/namespaces/default/secrets", core("Secret", "mine"))
        .await;
    assert_refused(client.begin(&source("old")).await, "it has secrets default/mine:");
    assert_eq!(target.revision(), revision + 1);
}

#[tokio::test(start_paused = true)]
async fn access_to_the_admin_api_is_not_enough() {
    const RBAC: &str = "rbac.authorization.k8s.io/v1";
    let target = Target::begun().await;
    let rules = json!({"rules": [{"nonResourceURLs": ["/engenho/*"], "verbs": ["*"]}]});
    let binding = |role: &str| {
        let fields =
            json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": "Group", "name": role}]});
        object(RBAC, "ClusterRoleBinding", &format!("as-{role}"), fields)
    };
    target
        .copy(&[
            object(RBAC, "ClusterRole", "operator", rules),
            binding("operator"),
            binding("cluster-admin"),
        ])
        .await;
    assert_refused(
        client_as(&target.world, "operator").finish(true, &[]).await,
        "needs all rights",
    );
    client_as(&target.world, "cluster-admin")
        .finish(false, &[])
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_the_latest_pass_of_an_open_import_writes() {
    let target = Target::begun().await;
    let (client, objects) = (&target.client, [core("Namespace", "a")]);
    assert_refused(
        client.begin(&source("other")).await,
        "another cluster, https://old.test",
    );
    assert_eq!(client.begin(&source("old")).await.unwrap().pass, 2);
    assert_refused(client.write(1, &objects).await, "taken over");
    assert_refused(client.end_pass(1, &[]).await, "taken over");
    assert_refused(client.finish(false, &[]).await, "not complete");

    target.world.api.options().store_quota.set(1);
    assert_refused(client.write(2, &objects).await, "--store-quota");
    target.world.api.options().store_quota.set(0);

    client.write(2, &[core("Secret", "a/early")]).await.unwrap();
    assert_eq!(
        client.end_pass(2, &[]).await.unwrap(),
        client.end_pass(2, &[]).await.unwrap()
    );
    assert_refused(client.write(2, &objects).await, "has ended");
    assert_refused(client.finish(false, &[]).await, "could not store secrets a/early");
    assert_eq!(
        client.finish(true, &[]).await.unwrap(),
        client.finish(false, &[]).await.unwrap()
    );
    assert_refused(client.begin(&source("old")).await, "is finished");
    assert_refused(client.write(2, &objects).await, "is finished");
    assert_eq!(target.stored("core/namespaces/a"), Value::Null);
}

#[tokio::test(start_paused = true)]
async fn objects_wait_until_the_controllers_have_stopped() {
    let mut target = Target::empty().await;
    let (client, objects) = (target.client.clone(), [core("Namespace", "a")]);
    target
        .world
        .send("POST", &format!("{PATH}/begin"), json!(source("old")))
        .await;
    assert_contains(
        &client.write(1, &objects).await.unwrap_err().to_string(),
        "has not stopped",
    );
    let late = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        target.restart_controllers().await;
    };
    assert_eq!(tokio::join!(client.write(1, &objects), late).0.unwrap().created, 1);
}

#[tokio::test(start_paused = true)]
async fn pod_that_names_its_node_gets_no_claim_before_the_finish() {
    let mut target = Target::begun().await;
    target.copy(&[core("ServiceAccount", "default/default")]).await;
    for (name, node, expected) in [("waits", "", 201), ("early", "n1", 403), ("late", "n1", 201)] {
        if name == "late" {
            target.finish().await;
        }
        let mut pod = object("v1", "Pod", name, json!({"spec": pod_spec()}));
        pod["spec"]["nodeName"] = node.into();
        pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]);
        let (status, response) = target.world.send("POST", "/api/v1/namespaces/default/pods", pod).await;
        assert_eq!(status, expected, "{response}");
    }
}

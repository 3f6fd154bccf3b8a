//! Job lifecycle and Pod counting, including across a leader change.

use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use super::*;

fn job(name: &str, spec: Value) -> Value {
    let mut spec = spec;
    spec["template"] = json!({"spec": {
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": "i"}]}});
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test(start_paused = true)]
async fn a_job_completes() {
    let (world, term) = world().await;
    world
        .create(JOBS, job("sum", json!({"completions": 3, "parallelism": 2})))
        .await;
    let first = pods(&world, "Pending", 2).await;
    let begun = world
        .wait_for(&format!("{JOBS}/sum"), "active Pods", |job| {
            job["status"]["active"] == 2
        })
        .await;
    assert!(begun["status"]["startTime"].is_string());
    for pod in &first {
        set_phase(&world, pod, "Succeeded").await;
    }
    let last = pods(&world, "Pending", 1).await;
    set_phase(&world, &last[0], "Succeeded").await;
    let done = world
        .wait_for(&format!("{JOBS}/sum"), "the end", |job| {
            job["status"]["completionTime"].is_string()
        })
        .await;
    assert_eq!(done["status"]["succeeded"], 3, "{done}");
    assert_eq!(
        conditions(&done),
        ["SuccessCriteriaMet:CompletionsReached", "Complete:CompletionsReached"]
    );
    let pods = world.list(PODS).await;
    assert!(
        pods.iter().all(|pod| pod["metadata"]["finalizers"].is_null()),
        "{pods:?}"
    );
    world.idle().await;
    assert_eq!(world.list(PODS).await.len(), 3);
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_job_deletes_its_active_pods() {
    let (world, term) = world().await;
    world
        .create(
            JOBS,
            job("bad", json!({"completions": 3, "parallelism": 3, "backoffLimit": 0})),
        )
        .await;
    let all = pods(&world, "Pending", 3).await;
    set_phase(&world, &all[0], "Failed").await;
    let failed = world
        .wait_for(&format!("{JOBS}/bad"), "the end", |job| conditions(job).len() == 2)
        .await;
    assert_eq!(
        conditions(&failed),
        ["FailureTarget:BackoffLimitExceeded", "Failed:BackoffLimitExceeded"]
    );
    assert_eq!(failed["status"]["failed"], 3);
    assert_eq!(world.list(PODS).await.len(), 1);
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failed_pod_of_an_index_does_not_block_the_deletion_of_its_namespace() {
    let (world, term) = world().await;
    let spec = json!({"completions": 1, "completionMode": "Indexed", "backoffLimitPerIndex": 3});
    world.create(JOBS, job("indexed", spec)).await;
    let pod = pods(&world, "Pending", 1).await.remove(0);
    // The clock stands still, so the backoff does not end and the Job keeps the Pod.
    set_phase(&world, &pod, "Failed").await;
    let path = format!("{PODS}/{pod}");
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    world.idle().await;
    assert!(world.get(&path).await.is_some());

    assert_eq!(world.send("DELETE", "/api/v1/namespaces/ns", Value::Null).await.0, 200);
    world.gone(&path).await;
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_job_has_no_pods() {
    let (world, term) = world().await;
    let path = format!("{JOBS}/late");
    world
        .create(JOBS, job("late", json!({"suspend": true, "activeDeadlineSeconds": 60})))
        .await;
    let suspended = world
        .wait_for(&path, "suspension", |job| !conditions(job).is_empty())
        .await;
    assert_eq!(
        (conditions(&suspended), &suspended["status"]["startTime"]),
        (vec!["Suspended:JobSuspended".into()], &Value::Null)
    );
    world.patch(&path, json!({"spec": {"suspend": false}})).await;
    pods(&world, "Pending", 1).await;
    world
        .wait_for(&path, "a start", |job| job["status"]["startTime"].is_string())
        .await;
    world.patch(&path, json!({"spec": {"suspend": true}})).await;
    world
        .wait_for(&path, "suspension again", |job| {
            !conditions(job).is_empty() && job["status"]["failed"].is_null()
        })
        .await;
    assert!(world.list(PODS).await.is_empty());
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_completes_after_a_leader_change() {
    let (world, term) = world().await;
    world
        .create(
            JOBS,
            job(
                "long",
                json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed"}),
            ),
        )
        .await;
    let all = pods(&world, "Pending", 2).await;
    assert!(all.iter().any(|pod| pod.starts_with("long-0-")) && all.iter().any(|pod| pod.starts_with("long-1-")));
    term.stop().await;
    for pod in &all {
        set_phase(&world, pod, "Succeeded").await;
    }
    world.consensus.set_term(2);
    let term = world.run(2, engenho_jobs::add);
    let done = world
        .wait_for(&format!("{JOBS}/long"), "the end", |job| conditions(job).len() == 2)
        .await;
    assert_eq!(
        (&done["status"]["succeeded"], &done["status"]["completedIndexes"]),
        (&json!(2), &json!("0,1"))
    );
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_of_a_deleted_job_lose_the_finalizer() {
    let (world, term) = world().await;
    world.create(JOBS, job("gone", json!({}))).await;
    let all = pods(&world, "Pending", 1).await;
    let (code, _) = world
        .send(
            "DELETE",
            &format!("{JOBS}/gone"),
            json!({"propagationPolicy": "Background"}),
        )
        .await;
    assert_eq!(code, 200);
    let free = |pod: &Value| pod["metadata"]["finalizers"].is_null();
    world
        .wait_for(&format!("{PODS}/{}", all[0]), "a Pod without finalizers", free)
        .await;
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_job_is_deleted_after_its_ttl() {
    let (world, term) = world().await;
    world
        .create(JOBS, job("short", json!({"ttlSecondsAfterFinished": 0})))
        .await;
    let all = pods(&world, "Pending", 1).await;
    set_phase(&world, &all[0], "Succeeded").await;
    let path = format!("{JOBS}/short");
    until("the deletion", || async {
        let job = world.get(&path).await;
        job.is_none_or(|job| job["metadata"]["deletionTimestamp"].is_string())
            .then_some(())
    })
    .await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn job_adopts_and_releases_pods() {
    let (world, term) = world().await;
    world.create(JOBS, job("keep", json!({}))).await;
    let path = format!("{PODS}/{}", pods(&world, "Pending", 1).await[0]);
    world.idle().await;
    world.patch(&path, json!({"metadata": {"ownerReferences": null}})).await;
    let is_owned = |pod: &Value| pod["metadata"]["ownerReferences"][0]["name"] == "keep";
    let owners = world.wait_for(&path, "an owner", is_owned).await["metadata"]["ownerReferences"].take();
    let mut weak = owners.clone();
    weak[0]["controller"] = json!(false);
    world.patch(&path, json!({"metadata": {"ownerReferences": weak}})).await;
    let is_restored = |pod: &Value| pod["metadata"]["ownerReferences"] == owners;
    world.wait_for(&path, "one owner reference", is_restored).await;
    world.idle().await;
    assert_eq!(world.list(PODS).await.len(), 1);
    world.patch(&path, json!({"metadata": {"labels": null}})).await;
    let left = world
        .wait_for(&path, "no owner", |pod| pod["metadata"]["ownerReferences"].is_null())
        .await;
    assert_eq!(left["metadata"]["finalizers"], Value::Null);
    pods(&world, "Pending", 2).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn highly_parallel_job_needs_few_status_writes() {
    const PODS_COUNT: usize = 120;
    let (world, term) = world().await;
    world.idle().await;
    let before = world.store.store.revision();
    world
        .create(
            JOBS,
            job("wide", json!({"completions": PODS_COUNT, "parallelism": PODS_COUNT})),
        )
        .await;
    for pod in pods(&world, "Pending", PODS_COUNT).await {
        set_phase(&world, &pod, "Succeeded").await;
    }
    let done = world
        .wait_for(&format!("{JOBS}/wide"), "the end", |job| {
            job["status"]["completionTime"].is_string()
        })
        .await;
    assert_eq!(done["status"]["succeeded"], PODS_COUNT);
    world.idle().await;
    let writes = world.store.store.revision() - before;
    // Four writes per Pod: creation, its Event, completion by the test, and finalizer removal. The rest are Job status
    // updates.
    let of_job = writes.saturating_sub(4 * PODS_COUNT as u64);
    assert!(of_job < 60, "{of_job} writes beside those of Pods");
    term.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumed_job_uses_the_template_that_changed_while_it_was_suspended() {
    let (world, term) = world_with(Features::for_version(KubernetesVersion::V1_36)).await;
    let path = format!("{JOBS}/moved");
    world.create(JOBS, job("moved", json!({}))).await;
    world
        .wait_for(&path, "a start", |job| job["status"]["startTime"].is_string())
        .await;
    world.patch(&path, json!({"spec": {"suspend": true}})).await;
    world
        .wait_for(&path, "suspension", |job| job["status"]["startTime"].is_null())
        .await;
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "2"}}});
    let changed = json!({"nodeSelector": {"disk": "ssd"}, "containers": [container]});
    world
        .patch(&path, json!({"spec": {"template": {"spec": changed}}}))
        .await;
    world.patch(&path, json!({"spec": {"suspend": false}})).await;
    let names = pods(&world, "Pending", 1).await;
    let pod = world.get(&format!("{PODS}/{}", names[0])).await.unwrap();
    assert_eq!(pod["spec"]["nodeSelector"]["disk"], "ssd");
    assert_eq!(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"], "2");
    term.stop().await;
}

//! Controllers and the scheduler, tested through kubectl with pods on simulated nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, Kubectl, eventually, prepare};
use serde_json::{Value, json};

use crate::pods::Session;
use crate::support::{SETTLED, binary, side_by_side, until_node_is_ready};

/// Maximum time for a change to a few pods in a debug build.
const SOON: Duration = Duration::from_secs(60);
/// Numbers of objects being rolled out, run and deleted when the leader is killed.
const ROLLED_OUT: usize = 200;
const RUN_ONCE: usize = 500;
const DELETED: usize = 1000;
const QUICKLY_READY: &str = "--fake-ready-after-ms=100";
const ON_FAKE: &str = r#"{"spec":{"template":{"spec":{"nodeSelector":{"engenho.io/fake":"true"}}}}}"#;

#[test]
fn workload_controllers_work_with_kubectl() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--fake-nodes=4", QUICKLY_READY]).await?;
        let Some(kubectl) = Kubectl::all(&cluster.root().join("kubectl-cache")).into_iter().next() else {
            eprintln!(
                "skipped: there is no kubectl in PATH or ENGENHO_KUBECTL; scripts/install-test-tools.sh gets one"
            );
            return cluster.finish().await;
        };
        let session = Session::new(&kubectl, &cluster.members[0]);
        rollouts(&session).await.context("rollouts")?;
        others(&session).await.context("other workloads")?;
        drains(&session).await.context("drains")?;
        cascades(&session).await.context("cascades")?;
        cluster.finish().await
    });
}

/// Deployments: rollout status, undo, pause, resume, scaling and pod placement.
async fn rollouts(session: &Session<'_>) -> anyhow::Result<()> {
    session.ok("create deployment web --image=app:1 --replicas=3").await?;
    let patch = ["patch", "deployment", "web", "-p", ON_FAKE];
    session.ok_all(&patch).await?;
    let done = session.ok("rollout status deployment/web --timeout=60s").await?;
    ensure!(done.contains("successfully rolled out"), "{done}");
    session.ok("set image deployment/web app=app:2").await?;
    session.ok("rollout status deployment/web --timeout=60s").await?;
    session.ok("rollout undo deployment/web").await?;
    session.ok("rollout status deployment/web --timeout=60s").await?;
    let image = "get deployment web -o jsonpath={.spec.template.spec.containers[0].image}";
    ensure!(session.ok(image).await? == "app:1");
    session.ok("rollout pause deployment/web").await?;
    session.ok("set image deployment/web app=app:3").await?;
    let generation = session
        .ok("get deployment web -o jsonpath={.metadata.generation}")
        .await?;
    session
        .until(
            "get deployment web -o jsonpath={.status.observedGeneration}",
            &generation,
        )
        .await?;
    let sets = session.ok("get replicasets -o wide").await?;
    ensure!(!sets.contains("app:3"), "a paused rollout progressed: {sets}");
    session.ok("rollout resume deployment/web").await?;
    session.ok("rollout status deployment/web --timeout=60s").await?;
    session.ok("rollout restart deployment/web").await?;
    session.ok("rollout status deployment/web --timeout=60s").await?;
    session.ok("scale deployment/web --replicas=5").await?;
    session
        .until("get deployment web -o jsonpath={.status.readyReplicas}", "5")
        .await?;
    let history = session.ok("rollout history deployment/web").await?;
    ensure!(history.lines().count() > 4, "{history}");
    // An HPA enforces its replica bounds even without metrics.
    session.ok("autoscale deployment web --min=6 --max=8").await?;
    session
        .until("get deployment web -o jsonpath={.status.readyReplicas}", "6")
        .await?;
    session.ok("delete hpa web").await?;
    session.ok("scale deployment/web --replicas=5").await?;
    session
        .until("get deployment web -o jsonpath={.status.readyReplicas}", "5")
        .await?;
    session
        .ok("expose deployment web --port=80 --type=LoadBalancer")
        .await?;
    session.until("get endpointslices -l kubernetes.io/service-name=web -o jsonpath={.items[0].endpoints[4].conditions.ready}", "true").await?;
    session
        .ok("wait service/web --for=jsonpath={.status.loadBalancer.ingress[0].ip} --timeout=60s")
        .await?;
    // A terminating pod could be gone before it is explained.
    session
        .until(
            "get pods -l app=web -o jsonpath={.items[*].metadata.deletionTimestamp}",
            "",
        )
        .await?;
    let name = session
        .ok("get pods -l app=web -o jsonpath={.items[0].metadata.name}")
        .await?;
    let explained = session.member.cli(&["explain", "pod", name.trim()]).await?.ok()?;
    ensure!(
        explained.contains("no-runtime") && explained.contains("fake-00000"),
        "{explained}"
    );
    Ok(())
}

/// StatefulSets, DaemonSets, Jobs, ResourceQuotas and PersistentVolumeClaims.
async fn others(session: &Session<'_>) -> anyhow::Result<()> {
    let template = |restarts: &str| {
        json!({
            "metadata": {"labels": {"app": "x"}},
            "spec": {
                "restartPolicy": restarts,
                "nodeSelector": {"engenho.io/fake": "true"},
                "containers": [{"name": "c", "image": "i"}],
            },
        })
    };
    let selector = json!({"matchLabels": {"app": "x"}});
    let mut ordered = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"serviceName": "db", "replicas": 3, "selector": selector, "template": template("Always")},
    });
    ordered["spec"]["volumeClaimTemplates"] = json!([{
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }]);
    let mut early = ordered["spec"]["volumeClaimTemplates"][0].clone();
    (early["apiVersion"], early["kind"], early["metadata"]["name"]) =
        ("v1".into(), "PersistentVolumeClaim".into(), "data-db-2".into());
    session.apply(&[early]).await?;
    session
        .until(
            "get events --field-selector involvedObject.name=data-db-2 -o jsonpath={.items[*].reason}",
            "WaitForFirstConsumer",
        )
        .await?;
    let api = ApiClient::from_kubeconfig(&session.member.kubeconfig())?;
    let mut changes = api.lines("/api/v1/pods?watch=1&labelSelector=app=x").await?;
    session.apply(&[ordered]).await?;
    let mut seen = Vec::new();
    while seen.len() < 6 {
        let pod = &changes.next(SOON).await?.context("the watch ended")?["object"];
        seen.push(json!([
            pod["metadata"]["name"],
            pod["status"]["containerStatuses"][0]["ready"] == true
        ]));
        seen.dedup();
    }
    let in_order = ["db-0", "db-1", "db-2"].map(|name| [false, true].map(|is_ready| json!([name, is_ready])));
    ensure!(seen == in_order.concat(), "{seen:?}");
    session.ok("rollout status statefulset/db --timeout=60s").await?;
    session
        .until("get pvc data-db-2 -o jsonpath={.status.phase}", "Bound")
        .await?;
    session.ok("delete statefulset db").await?;

    session
        .apply(&[json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"},
            "spec": {"selector": selector, "template": template("Always")},
        })])
        .await?;
    session.ok("rollout status daemonset/agent --timeout=60s").await?;
    session
        .until("get daemonset agent -o jsonpath={.status.numberReady}", "4")
        .await?;
    session.ok("delete daemonset agent").await?;

    session
        .apply(&[json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "sum"},
            "spec": {"completions": 5, "parallelism": 2, "completionMode": "Indexed", "template": template("Never")},
        })])
        .await?;
    session
        .ok("wait --for=condition=complete job/sum --timeout=60s")
        .await?;
    session
        .until(
            "get job sum -o jsonpath={.status.succeeded}/{.status.completedIndexes}",
            "5/0-4",
        )
        .await?;
    let tick = ["create", "cronjob", "tick", "--image=i", "--schedule=@every 2s"];
    session.ok_all(&tick).await?;
    session
        .ok("wait cronjob/tick --for=jsonpath={.status.lastSuccessfulTime} --timeout=60s")
        .await?;
    session.ok("create job once --from=cronjob/tick").await?;
    session.ok("delete cronjob tick").await?;

    session.ok("create namespace small").await?;
    session.ok("create quota q --hard=pods=1 -n small").await?;
    session
        .until("get quota q -n small -o jsonpath={.status.used.pods}", "0")
        .await?;
    session.ok("run a --image=i -n small").await?;
    let refused = session.run("run b --image=i -n small").await?.refused(1)?;
    ensure!(refused.contains("exceeded quota"), "{refused}");
    session.ok("create deployment more --image=i -n small").await?;
    session
        .until(
            "get events -n small --field-selector reason=Stuck -o jsonpath={.items[0].involvedObject.kind}",
            "ReplicaSet",
        )
        .await?;
    let status = session.member.cli(&["status"]).await?.ok()?;
    ensure!(status.contains("small/more-"), "{status}");
    Ok(())
}

/// `kubectl drain` respects a PodDisruptionBudget, and evicted pods are rescheduled.
async fn drains(session: &Session<'_>) -> anyhow::Result<()> {
    session
        .ok("create poddisruptionbudget web --selector=app=web --min-available=5")
        .await?;
    session
        .until("get pdb web -o jsonpath={.status.currentHealthy}", "5")
        .await?;
    let node = session
        .ok("get pods -l app=web -o jsonpath={.items[0].spec.nodeName}")
        .await?;
    let refused = session
        .ok(&format!("drain {node} --pod-selector=app=web --timeout=2s"))
        .await;
    let why = format!("{:#}", refused.err().context("a drain went past the budget")?);
    ensure!(why.contains("disruption budget"), "{why}");
    session
        .ok(r#"patch pdb web --type=merge -p {"spec":{"minAvailable":4}}"#)
        .await?;
    session
        .until("get pdb web -o jsonpath={.status.disruptionsAllowed}", "1")
        .await?;
    session
        .ok(&format!(
            "drain {node} --ignore-daemonsets --delete-emptydir-data --force --timeout=60s"
        ))
        .await?;
    let left = session
        .ok(&format!(
            "get pods -l app=web --field-selector spec.nodeName={node} -o name"
        ))
        .await?;
    ensure!(left.trim().is_empty(), "{left}");
    session
        .until("get deployment web -o jsonpath={.status.readyReplicas}", "5")
        .await?;
    session.ok(&format!("uncordon {node}")).await?;
    Ok(())
}

/// Cascading deletion: background, foreground and orphan.
async fn cascades(session: &Session<'_>) -> anyhow::Result<()> {
    for name in ["first", "second", "third"] {
        session
            .ok(&format!("create deployment {name} --image=i --replicas=2"))
            .await?;
        session
            .until(
                &format!("get replicasets -l app={name} -o jsonpath={{.items[*].spec.replicas}}"),
                "2",
            )
            .await?;
        session
            .until(
                &format!("get pods -l app={name} --no-headers -o custom-columns=A:.spec.containers[0].image"),
                "i\ni",
            )
            .await?;
    }
    session.ok("delete deployment first --cascade=background").await?;
    session.until("get replicasets,pods -l app=first -o name", "").await?;
    session
        .ok("delete deployment second --cascade=foreground --timeout=60s")
        .await?;
    ensure!(
        session
            .ok("get replicasets,pods -l app=second -o name")
            .await?
            .trim()
            .is_empty()
    );
    session.ok("delete deployment third --cascade=orphan").await?;
    session
        .until(
            "get replicasets -l app=third -o jsonpath={.items[*].metadata.ownerReferences}",
            "",
        )
        .await?;
    ensure!(session.ok("get pods -l app=third -o name").await?.lines().count() == 2);
    Ok(())
}

#[test]
fn new_leader_completes_rollouts_jobs_and_namespace_deletion() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--fake-nodes=20", QUICKLY_READY]).await?;
        cluster.grow(2).await?;
        cluster.settled(SETTLED).await?;
        let client = cluster.members[0].api()?;
        prepare(&client, "work").await?;
        // The test counts created pods, and rebalancing would add some.
        let pinned = json!({"metadata": {"annotations": {"engenho.io/pod-failover": "false"}}});
        let patched = client.merge_patch("/api/v1/namespaces/work", &pinned).await?;
        patched.want(200)?;
        prepare(&client, "going").await?;
        for number in 0..DELETED {
            let map = json!({"metadata": {"name": format!("m{number}")}});
            client
                .post("/api/v1/namespaces/going/configmaps", &map)
                .await?
                .want(201)?;
        }
        let spec = json!({
            "nodeSelector": {"engenho.io/fake": "true"}, "restartPolicy": "Always",
            "containers": [{"name": "c", "image": "i"}],
        });
        let labels = json!({"app": "big"});
        let deployment = json!({
            "metadata": {"name": "big"},
            "spec": {
                "replicas": ROLLED_OUT, "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": spec},
            },
        });
        let created = client
            .post("/apis/apps/v1/namespaces/work/deployments", &deployment)
            .await?
            .want(201)?
            .json()?;
        let mut once = spec.clone();
        once["restartPolicy"] = "Never".into();
        let job = json!({
            "metadata": {"name": "sum"},
            "spec": {"completions": RUN_ONCE, "parallelism": 100, "template": {"spec": once}},
        });
        client
            .post("/apis/batch/v1/namespaces/work/jobs", &job)
            .await?
            .want(201)?;
        client.delete("/api/v1/namespaces/going").await?.want(200)?;
        eventually("some pods are there", SOON, async || {
            let pods = pods_of(&client, "app=big").await?;
            ensure!(pods.len() > 20, "{} pods", pods.len());
            Ok(())
        })
        .await?;

        let leader = cluster.leader().await?;
        cluster.member_mut(&leader)?.kill().await?;
        let killed = Instant::now();
        let client = cluster.clients_without(&leader)?.remove(0);
        let before = pods_of(&client, "").await?.len();
        // The old leader may have created all other pods already.
        let late = json!({"metadata": {"name": "late"}, "spec": {"template": {"spec": once}}});
        eventually("one more Job is created", SOON, async || {
            let reply = client.post("/apis/batch/v1/namespaces/work/jobs", &late).await?;
            ensure!(matches!(reply.status, 201 | 409), "{}", reply.text());
            Ok(())
        })
        .await?;
        eventually("the controllers resume", SOON, async || {
            let pods = pods_of(&client, "").await?.len();
            ensure!(pods > before, "still {pods} pods");
            Ok(())
        })
        .await?;
        eprintln!(
            "pods are created again {:.1} s after the leader died",
            killed.elapsed().as_secs_f64()
        );
        eventually(
            "the rollout, the job and the deletion are finished",
            6 * SOON,
            async || {
                let big = client
                    .get("/apis/apps/v1/namespaces/work/deployments/big")
                    .await?
                    .want(200)?
                    .json()?;
                ensure!(big["status"]["readyReplicas"] == ROLLED_OUT, "{}", big["status"]);
                let sum = client
                    .get("/apis/batch/v1/namespaces/work/jobs/sum")
                    .await?
                    .want(200)?
                    .json()?;
                ensure!(sum["status"]["succeeded"] == RUN_ONCE, "{}", sum["status"]);
                client.get("/api/v1/namespaces/going").await?.want(404)?;
                ensure!(pods_of(&client, "job-name=late").await?.len() == 1);
                Ok(())
            },
        )
        .await?;
        eprintln!("finished {:.1} s after the leader died", killed.elapsed().as_secs_f64());
        let pods = pods_of(&client, "app=big").await?;
        ensure!(pods.len() == ROLLED_OUT, "{} pods of {ROLLED_OUT}", pods.len());
        // A surplus pod would have been deleted by now, so count creations in the watch history.
        let since = created["metadata"]["resourceVersion"]
            .as_str()
            .context("no resourceVersion")?;
        // A marker ends the count, because a timeout could end the watch in the middle of the history.
        let name = pods[0]["metadata"]["name"].as_str().context("no name")?;
        let marker = json!({"metadata": {"annotations": {"marker": "end"}}});
        client
            .merge_patch(&format!("/api/v1/namespaces/work/pods/{name}"), &marker)
            .await?
            .want(200)?;
        let path = format!("/api/v1/namespaces/work/pods?watch=1&resourceVersion={since}");
        let (mut changes, mut added) = (client.lines(&path).await?, 0);
        loop {
            let change = changes.next(SOON).await?.context("the watch ended")?;
            if change["object"]["metadata"]["annotations"]["marker"] == "end" {
                break;
            }
            added += usize::from(change["type"] == "ADDED");
        }
        ensure!(added == ROLLED_OUT + RUN_ONCE + 1, "{added} pods were created");
        let done = pods_of(&client, "job-name=sum").await?;
        ensure!(done.len() == RUN_ONCE, "{} pods of a job of {RUN_ONCE}", done.len());
        cluster.finish().await
    });
}

#[test]
fn pods_of_a_dead_node_are_replaced() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        let client = cluster.members[0].api()?;
        prepare(&client, "work").await?;
        // Pods are never moved to a Node that appears later.
        for member in &cluster.members {
            until_node_is_ready(&client, &member.name).await?;
        }
        // Pods that tolerate the no-runtime taint are bound to members without a runtime, and stay Pending.
        let tolerations = json!([
            {"key": "engenho.io/no-runtime", "operator": "Exists"},
            {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1},
            {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1},
        ]);
        let labels = json!({"app": "moved"});
        let spec = json!({"tolerations": tolerations, "containers": [{"name": "c", "image": "i"}]});
        let deployment = json!({
            "metadata": {"name": "moved"},
            "spec": {
                "replicas": 6, "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": spec},
            },
        });
        client
            .post("/apis/apps/v1/namespaces/work/deployments", &deployment)
            .await?
            .want(201)?;
        let bound = |pods: &[Value], to: &dyn Fn(&str) -> bool| {
            let of = |pod: &&Value| {
                !pod["metadata"]["deletionTimestamp"].is_string() && pod["spec"]["nodeName"].as_str().is_some_and(to)
            };
            pods.iter().filter(of).count()
        };
        eventually("pods are on all nodes", SOON, async || {
            let pods = pods_of(&client, "app=moved").await?;
            let on = |node: &str| bound(&pods, &|of| of == node);
            ensure!(["n1", "n2", "n3"].iter().all(|node| on(node) > 0), "{pods:?}");
            Ok(())
        })
        .await?;
        let leader = cluster.leader().await?;
        let dead = if leader == "n3" { "n2" } else { "n3" };
        let killed = Instant::now();
        cluster.member_mut(dead)?.kill().await?;
        let client = cluster.clients_without(dead)?.remove(0);
        eventually("the node is not ready", Duration::from_secs(20), async || {
            let node = client.get(&format!("/api/v1/nodes/{dead}")).await?.want(200)?.json()?;
            let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
            ensure!(
                conditions.iter().any(|c| c["type"] == "Ready" && c["status"] != "True"),
                "{conditions:?}"
            );
            Ok(())
        })
        .await?;
        ensure!(
            killed.elapsed() > Duration::from_secs(7),
            "the node had no grace period"
        );
        eprintln!("not ready {:.1} s after its death", killed.elapsed().as_secs_f64());
        eventually("the node's pods are replaced", SOON, async || {
            let pods = pods_of(&client, "app=moved").await?;
            let elsewhere = bound(&pods, &|node| node != dead);
            ensure!(elsewhere == 6, "{elsewhere} of 6 pods are elsewhere");
            Ok(())
        })
        .await?;
        eprintln!("pods replaced {:.1} s after its death", killed.elapsed().as_secs_f64());
        cluster.finish().await
    });
}

async fn pods_of(client: &ApiClient, selector: &str) -> anyhow::Result<Vec<Value>> {
    let path = format!("/api/v1/namespaces/work/pods?labelSelector={selector}");
    let list = client.get(&path).await?.want(200)?.json()?;
    Ok(list["items"].as_array().cloned().unwrap_or_default())
}

//! Node-pressure eviction for disk, memory and PIDs.

use anyhow::{Context, ensure};
use engenho_harness::eventually;
use serde_json::{Value, json};

use super::SOON;
use super::objects::pod;
use super::session::is_ready;
use super::world::World;
use crate::support::READY;

/// The host with the small disk.
const HOST: &str = "n2";

/// Eviction thresholds that are always met.
const ALWAYS_SHORT: &str = "
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
evictionHard: {}
evictionSoft: {memory.available: 100%, pid.available: 100%}
evictionSoftGracePeriod: {memory.available: 1s, pid.available: 1h}
evictionMaxPodGracePeriod: 20
";

fn on_host(name: &str, command: &str) -> Value {
    let mut pod = pod(name, &[]);
    pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", command]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": HOST});
    pod["spec"]["tolerations"] = json!([{"key": "disk", "operator": "Exists"}]);
    pod
}

/// Waits until the Node is Ready and has these conditions.
async fn wait_for_conditions(world: &World, wanted: &[&str]) -> anyhow::Result<()> {
    eventually(&format!("the Node has the conditions {wanted:?}"), SOON, async || {
        let node = world.session().get(&format!("/api/v1/nodes/{HOST}")).await?;
        let conditions = node["status"]["conditions"].as_array().context("no conditions")?;
        let holds = |kind: &&str| {
            conditions
                .iter()
                .any(|one| one["type"] == *kind && one["status"] == "True")
        };
        ensure!(wanted.iter().all(holds) && is_ready(&node), "{conditions:?}");
        Ok(())
    })
    .await
}

/// Waits until a pod is evicted for a resource, and returns its status.
async fn evicted(world: &World, name: &str, resource: &str) -> anyhow::Result<Value> {
    eventually(&format!("{name} is evicted for {resource}"), 2 * SOON, async || {
        let status = world.session().pod(name).await?["status"].take();
        let message = status["message"].as_str().unwrap_or_default();
        ensure!(status["reason"] == "Evicted" && message.contains(resource), "{status}");
        Ok(status)
    })
    .await
}

/// The pod that exceeds its memory request is evicted with its grace period, and the other pod stays.
pub(crate) async fn memory(world: &mut World) -> anyhow::Result<()> {
    let mut greedy = on_host("greedy", "trap 'sleep 4; exit 7' TERM; testserver memory 64 & wait");
    greedy["spec"]["terminationGracePeriodSeconds"] = 30.into();
    let mut modest = on_host("modest", "exec sleep 1000");
    modest["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "64Mi"}});
    world.session().apply(&[greedy, modest]).await?;
    world.session().ready("app=greedy", 1).await?;
    world.session().ready("app=modest", 1).await?;
    // A pod is ready before its script has set the trap and allocated the memory.
    eventually("greedy holds its memory", SOON, async || {
        let log = world.session().ok("logs greedy").await?;
        ensure!(log.contains("holding 64 MiB"), "{log}");
        Ok(())
    })
    .await?;
    let config = world.cluster.root().join("short.yaml");
    std::fs::write(&config, ALWAYS_SHORT)?;
    let usual = restart_with(world, config.display().to_string()).await?;
    let seen = async {
        wait_for_conditions(world, &["MemoryPressure", "PIDPressure"]).await?;
        let status = evicted(world, "greedy", "memory").await?;
        let code = &status["containerStatuses"][0]["state"]["terminated"]["exitCode"];
        ensure!(code == 7, "the pod did not get its grace period: {status}");
        let events = "get events --field-selector reason=Evicted --sort-by .firstTimestamp -o name";
        let events = eventually("the eviction has an Event", SOON, async || {
            let names = world.session().ok(events).await?;
            ensure!(names.contains("greedy"), "{names}");
            Ok(names)
        })
        .await?;
        let first = events
            .lines()
            .find(|name| name.contains("greedy") || name.contains("modest"));
        ensure!(first.is_some_and(|name| name.contains("greedy")), "{events}");
        world.session().ok("delete pod greedy modest").await.map(drop)
    }
    .await;
    restart_with(world, usual).await?;
    seen
}

/// Restarts the host's member with another kubelet configuration file, which is its last flag. Returns the previous
/// one.
async fn restart_with(world: &mut World, config: String) -> anyhow::Result<String> {
    let member = world.cluster.member_mut(HOST)?;
    member.stop(SOON).await?;
    let before = std::mem::replace(member.flags.last_mut().context("no flags")?, config);
    member.up()?;
    member.ready(READY).await?;
    Ok(before)
}

/// A pod that fills the disk is evicted with the reason in its status. The member and other pods keep running.
pub(crate) async fn disk(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    session.apply(&[on_host("small", "exec sleep 1000")]).await?;
    session.ready("app=small", 1).await?;
    let fills = on_host("fills", "dd if=/dev/zero of=/data/all bs=1M; exec sleep 1000");
    session.apply(&[fills]).await?;
    evicted(world, "fills", "ephemeral-storage").await?;
    wait_for_conditions(world, &["DiskPressure"]).await?;
    let member = world.cluster.member(HOST)?;
    ensure!(member.is_running(), "the member has exited:\n{}", member.log_tail(20));
    ensure!(session.shell("small", "echo here").await? == "here\n");
    session.ok("delete pod fills small --wait=false").await.map(drop)
}

/// Returns a claim of the class `small-disk`, and an idle pod that mounts it.
fn with_claim(name: &str, size: &str) -> [Value; 2] {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {
            "storageClassName": "small-disk", "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
        },
    });
    let mut pod = on_host(name, "exec sleep 1000");
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    [claim, pod]
}

/// A claim that outgrows its request leaves its neighbour's promise free, and can delete its way back.
pub(crate) async fn claim(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "small-disk"},
        "provisioner": "engenho.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
        "parameters": {"nodePath": world.cluster.member(HOST)?.data_dir().join("claims")},
    });
    session.apply(&[class]).await?;
    for (name, size) in [("neighbour", "200Mi"), ("hog", "1Mi")] {
        session.apply(&with_claim(name, size)).await?;
        session.ready(&format!("app={name}"), 1).await?;
    }
    let write = |file: &str, mib: u32| format!("dd if=/dev/zero of=/data/{file} bs=1M count={mib}");
    session.shell("hog", &write("beyond", 20)).await?;
    // tmpfs has no preallocation, so the pace must leave a busy machine the time to react.
    let endless = "while dd if=/dev/zero bs=1M count=10 >>/data/log; do sleep 0.1; done";
    ensure!(
        session.shell("hog", endless).await.is_err(),
        "the writer was not killed"
    );
    eventually("the writer runs again, and says why it was killed", SOON, async || {
        let container = session.pod("hog").await?["status"]["containerStatuses"][0].take();
        let message = container["lastState"]["terminated"]["message"].as_str();
        ensure!(
            message.is_some_and(|message| message.contains("delete files")),
            "{container}"
        );
        session.shell("hog", "ls /data/log").await
    })
    .await?;
    ensure!(
        session.shell("hog", &write("more", 1)).await.is_err(),
        "it can still write"
    );
    session.shell("neighbour", &write("rows", 190)).await?;
    session.shell("hog", "rm /data/log").await?;
    eventually("the claim can be written again", SOON, async || {
        session.shell("hog", &write("more", 1)).await
    })
    .await?;
    session.ok("delete pod hog neighbour --wait=false").await.map(drop)
}

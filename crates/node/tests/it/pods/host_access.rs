//! Pod access to host resources: cgroup limits, devices, AppArmor, ephemeral storage, ports and bandwidth.

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::{pod, questions, script};
use super::session::text;
use super::world::World;

/// CPU limits, device access, sysctls, and PID and user namespaces.
pub(crate) async fn isolation(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let checks = "cd /sys/fs/cgroup; grep -w ^25000 cpu.max || grep -w ^25000 cpu*/cpu.cfs_quota_us
        grep 1 /proc/sys/kernel/shm_rmid_forced; grep pause /proc/1/comm
        mknod /dev/kmsg2 c 1 11; (: >/dev/kmsg2) 2>&1 | grep 'not permitted'";
    let spec = json!({
        "shareProcessNamespace": true,
        "securityContext": {"sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}]},
    });
    session
        .succeeds(script(
            "limited",
            checks,
            json!({"resources": {"limits": {"cpu": "250m"}}}),
            spec,
        ))
        .await?;
    if engenho_runtime::missing()
        .iter()
        .any(|lack| lack.consequence.contains("hostUsers"))
    {
        eprintln!("skipped: pods cannot have user namespaces here");
        return Ok(());
    }
    let checks = "read inside outside count </proc/self/uid_map; test $outside -gt 0; touch /own";
    session
        .succeeds(script("mapped", checks, json!({}), json!({"hostUsers": false})))
        .await
}

/// The default AppArmor profile denies an operation that a capability would allow.
pub(crate) async fn apparmor(world: &Namespaced<'_>) -> anyhow::Result<()> {
    if !std::fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|enabled| enabled.starts_with(b"Y")) {
        eprintln!("skipped: this kernel has no AppArmor");
        return Ok(());
    }
    for (profile, checks) in [
        (
            "RuntimeDefault",
            "grep engenho-default /proc/self/attr/current; sleep 9 & kill $!; ! mount -t tmpfs none /etc",
        ),
        ("Unconfined", "mount -t tmpfs none /etc"),
    ] {
        let able =
            json!({"securityContext": {"capabilities": {"add": ["SYS_ADMIN"]}, "appArmorProfile": {"type": profile}}});
        world
            .session()
            .succeeds(script(&profile.to_lowercase(), checks, able, json!({})))
            .await?;
    }
    Ok(())
}

/// A pod that writes more than its limit, or than that of a volume, is evicted.
pub(crate) async fn storage(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, write) = (
        world.session(),
        "echo still-on-disk; mkdir -p /data; head -c 9000000 /dev/zero >/data/much; sleep 999",
    );
    let limited = json!({"resources": {"limits": {"ephemeral-storage": "2Mi"}}});
    let mounted = json!({"volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let small = json!({"volumes": [{"name": "data", "emptyDir": {"sizeLimit": "2Mi"}}]});
    session
        .apply(&[
            script("in-root", write, limited, json!({})),
            script("in-volume", write, mounted, small),
        ])
        .await?;
    eventually("both are evicted", 3 * SOON, async || {
        session
            .ok("wait pod/in-root pod/in-volume --for=jsonpath={.status.reason}=Evicted --timeout=20s")
            .await
    })
    .await?;
    eventually("the evicted container is removed", SOON, async || {
        let log = session.ok("logs in-root").await.unwrap_or_default();
        ensure!(!log.contains("still-on-disk"), "the evicted pod's log was removed");
        Ok(())
    })
    .await?;
    session.ok("delete pod in-root in-volume").await.map(drop)
}

/// A hostPort reaches its pod, and the kubelet's port serves only authorized clients.
pub(crate) async fn ports(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, address, mut outward) = (
        world.session(),
        world.ground.host("n1")?.address,
        pod("outward", &["serve"]),
    );
    outward["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8090}]);
    session.apply(&[outward]).await?;
    world.until_answered(None, &[format!("http://{address}:8090/")]).await?;
    let get = format!("get --server=https://{address}:10250 --raw");
    for (path, part) in [
        ("/pods", "outward"),
        ("/metrics", "kubelet_running_pods"),
        ("/metrics/resource", "node_memory"),
    ] {
        ensure!(
            session.ok(&format!("{get} {path}")).await?.contains(part),
            "{path} has no {part}"
        );
    }
    session.ok("config set-credentials stranger --token=none").await?;
    let token = session.ok("create token default").await?;
    for (token, refusal) in [("wrong", "logged in"), (token.trim(), "Forbidden")] {
        let told = session
            .run(&format!("{get} /pods --user=stranger --token={token}"))
            .await?
            .refused(1)?;
        ensure!(told.contains(refusal), "{told}");
    }
    session.ok("delete pod outward").await.map(drop)
}

/// The deleted Node of a running member is recreated and runs pods.
pub(crate) async fn deleted(world: &World) -> anyhow::Result<()> {
    world.session().ok("delete node n1 --wait=false").await?;
    world
        .session()
        .succeeds(script("after", "true", json!({}), json!({})))
        .await
}

/// The `kubernetes` Service forwards to the members' actual API port.
pub(crate) async fn api(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let check = "nc -w 3 $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT </dev/null";
    world
        .session()
        .succeeds(script("caller", check, json!({}), json!({})))
        .await
}

/// A pod's ingress and egress bandwidth annotations become qdiscs, which are removed with the pod.
pub(crate) async fn bandwidth(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, mut slow) = (world.session(), pod("slow", &["serve"]));
    slow["metadata"]["annotations"] =
        json!({"kubernetes.io/ingress-bandwidth": "3M", "kubernetes.io/egress-bandwidth": "5M"});
    session.apply(&[slow]).await?;
    let pods = session.ready("app=slow", 1).await?;
    world
        .until_answered(Some("n1"), &questions(text(&pods[0], "/status/podIP")?))
        .await?;
    let host = world.ground.host("n1")?;
    let limits = || {
        anyhow::Ok(String::from_utf8(
            host.netns.command("tc").arg("qdisc").output()?.stdout,
        )?)
    };
    let with = limits()?;
    ensure!(with.contains("rate 3Mbit") && with.contains("rate 5Mbit"), "{with}");
    session.ok("delete pod slow").await?;
    let without = limits()?;
    ensure!(!without.contains("Mbit"), "{without}");
    Ok(())
}

//! Pod lifecycle: container order, hooks, probes, security contexts, in-place resize and static pods.

use anyhow::ensure;
use engenho_harness::eventually;
use engenho_harness::images::SERVER;
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::{pod, script};
use super::world::World;

/// Init containers complete and sidecars are ready before the main containers start. A running sidecar does not block
/// completion.
pub(crate) async fn order(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let shared = json!([{"name": "shared", "mountPath": "/shared"}]);
    let spec = json!({
        "volumes": [{"name": "shared", "emptyDir": {}}],
        "initContainers": [
            {"name": "first", "image": SERVER, "command": ["touch", "/shared/first"], "volumeMounts": shared},
            {
                "name": "sidecar", "image": SERVER, "args": ["serve"], "restartPolicy": "Always", "volumeMounts": shared,
                "startupProbe": {"tcpSocket": {"port": 80}, "periodSeconds": 1, "failureThreshold": 60},
                "lifecycle": {"postStart": {"exec": {"command": ["touch", "/shared/hook"]}}},
            },
        ],
    });
    let main = json!({
        "volumeMounts": shared,
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    });
    let checks = "ls /shared/first /shared/hook; wget -qO- http://127.0.0.1/; test $NODE = n1";
    world.session().succeeds(script("ordered", checks, main, spec)).await
}

/// A failed liveness probe restarts the container, and `activeDeadlineSeconds` ends the pod.
pub(crate) async fn probes(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let mut frail = pod("frail", &["serve"]);
    let main = &mut frail["spec"]["containers"][0];
    main["livenessProbe"] =
        json!({"exec": {"command": ["test", "!", "-e", "/sick"]}, "periodSeconds": 1, "timeoutSeconds": 9});
    main["lifecycle"] = json!({"preStop": {"exec": {"command": ["sh", "-c", "echo farewell >/proc/1/fd/1"]}}});
    let slow = script("slow", "sleep 999", json!({}), json!({"activeDeadlineSeconds": 2}));
    session.apply(&[frail, slow]).await?;
    session.ready("app=frail", 1).await?;
    session.shell("frail", "touch /sick").await?;
    session
        .ok("wait pod/frail --for=jsonpath={.status.containerStatuses[0].restartCount}=1 --timeout=50s")
        .await?;
    let before = session.ok("logs frail --previous --since=1h").await?;
    ensure!(before.contains("farewell"), "{before}");
    session
        .ok("wait pod/slow --for=jsonpath={.status.reason}=DeadlineExceeded --timeout=50s")
        .await?;
    session.ok("delete pod frail slow").await.map(drop)
}

/// A container has exactly the privileges of its security context.
pub(crate) async fn security(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let least = json!({"securityContext": {
        "runAsUser": 1000, "runAsGroup": 2000, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    }});
    let checks = r#"test "$(id -u) $(id -G)" = "1000 2000 3000"; grep ' / overlay ro' /proc/mounts; cd /proc/self
        grep 'CapBnd:.0*$' status; grep NoNewPrivs:.1 status; grep Seccomp:.2 status"#;
    session
        .succeeds(script(
            "least",
            checks,
            least,
            json!({"securityContext": {"supplementalGroups": [3000]}}),
        ))
        .await?;
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "usual"}, "handler": "runc"});
    session.apply(&[class]).await?;
    let checks = format!(
        "mount -t tmpfs none /etc; grep engenho0 /proc/net/dev; test -d /proc/{}",
        std::process::id()
    );
    let of_host = json!({"hostPID": true, "hostNetwork": true, "runtimeClassName": "usual"});
    session
        .succeeds(script(
            "most",
            &checks,
            json!({"securityContext": {"privileged": true}}),
            of_host,
        ))
        .await
}

/// A running container's memory limit is raised in place.
pub(crate) async fn resize(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let sized = |memory: &str| json!({"limits": {"memory": memory}});
    session
        .apply(&[script(
            "growing",
            "sleep 999",
            json!({"resources": sized("64Mi")}),
            json!({}),
        )])
        .await?;
    session.ready("app=growing", 1).await?;
    let patch = json!({"spec": {"containers": [{"name": "main", "resources": sized("128Mi")}]}});
    session
        .ok(&format!("patch pod growing --subresource=resize -p {patch}"))
        .await?;
    eventually("the status has the new limit", SOON, async || {
        let status = session.pod("growing").await?["status"].take();
        let limits = &status["containerStatuses"][0]["resources"]["limits"];
        ensure!(limits["memory"] == "128Mi", "{status}");
        Ok(())
    })
    .await?;
    let limit = session
        .shell(
            "growing",
            "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes",
        )
        .await?;
    ensure!(limit.trim() == (128 << 20).to_string(), "{limit}");
    session.ok("delete pod growing").await.map(drop)
}

/// A static pod runs for as long as its manifest is in the data directory.
pub(crate) async fn static_pods(world: &World) -> anyhow::Result<()> {
    let (session, dir) = (world.session(), world.ground.host("n1")?.data_dir.join("manifests"));
    std::fs::create_dir_all(&dir)?;
    std::fs::write(dir.join("still.json"), pod("still", &["serve"]).to_string())?;
    session.ready("app=still", 1).await?;
    eventually("the pod is in the stats summary", SOON, async || {
        let summary = session.get("/api/v1/nodes/n1/proxy/stats/summary").await?.to_string();
        ensure!(summary.contains("still-n1"), "{summary}");
        Ok(())
    })
    .await?;
    std::fs::remove_file(dir.join("still.json"))?;
    session.ready("app=still", 0).await.map(drop)
}

/// A pod's readiness follows the status of its gRPC health service.
pub(crate) async fn grpc(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, host) = (world.session(), world.ground.host("n1")?);
    let listener = host
        .netns
        .run(|| Ok(std::net::TcpListener::bind((host.address, 9000))?))?;
    listener.set_nonblocking(true)?;
    let incoming = tonic::transport::server::TcpIncoming::from(tokio::net::TcpListener::from_std(listener)?);
    let (reporter, health) = tonic_health::server::health_reporter();
    let server = tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(health, incoming));
    let probed = json!({"readinessProbe": {"grpc": {"port": 9000}, "periodSeconds": 1, "failureThreshold": 1}});
    session
        .apply(&[script("probed", "sleep 999", probed, json!({"hostNetwork": true}))])
        .await?;
    session.ready("app=probed", 1).await?;
    reporter
        .set_service_status("", tonic_health::ServingStatus::NotServing)
        .await;
    session
        .ok("wait pod/probed --for=condition=Ready=false --timeout=50s")
        .await?;
    server.abort();
    session.ok("delete pod probed").await.map(drop)
}

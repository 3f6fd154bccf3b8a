//! Resource limits whose implementation depends on the cgroup version and on the host's controllers.

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::script;

/// Exists only on cgroup v2.
const CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";

/// A container over its memory limit is killed. On cgroup v2, that includes the parent of the process that allocates.
pub(crate) async fn out_of_memory(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let command = match std::fs::exists(CONTROLLERS)? {
        true => "testserver memory 64 & sleep 9999",
        false => "exec testserver memory 64",
    };
    let limited = json!({"resources": {"limits": {"memory": "32Mi"}}});
    session.apply(&[script("hungry", command, limited, json!({}))]).await?;
    eventually("the container is OOM-killed", SOON, async || {
        let status = session.pod("hungry").await?["status"].take();
        let ended = &status["containerStatuses"][0]["state"]["terminated"];
        ensure!(ended["reason"] == "OOMKilled" && ended["exitCode"] == 137, "{status}");
        Ok(())
    })
    .await
}

/// Without the cpu controller, a pod with a CPU limit runs and still gets its memory limit.
pub(crate) async fn without_cpu_controller(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let controllers = std::fs::read_to_string(CONTROLLERS)?;
    ensure!(
        controllers.split_whitespace().all(|name| name != "cpu"),
        "this host has the cpu controller; boot it with cgroup_disable=cpu"
    );
    let checks = "cd /sys/fs/cgroup; test ! -e cpu.max; grep -x 67108864 memory.max";
    let limited = json!({"resources": {"limits": {"cpu": "250m", "memory": "64Mi"}}});
    let session = world.session();
    session.succeeds(script("limited", checks, limited, json!({}))).await?;
    session
        .succeeds(script("best-effort", "true", json!({}), json!({})))
        .await
}

//! The web console in headless Chromium. The steps are in `crates/node/console/tests/browser.js`.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use engenho_harness::{Cluster, MemberProcess, run};
use revoada_core::chain::Block;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::{assert_contains, cli, has_programs, offline};
use crate::support::{SETTLED, binary};

pub(crate) fn has_browser() -> bool {
    has_programs(&["node", "chromium", "playwright-core"])
}

/// Runs one scenario of the script against a console on this member.
pub(crate) async fn browse(member: &MemberProcess, scenario: &str, input: Value) -> Result<()> {
    let mut console = member
        .command(&["ui", "--no-open"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let url = BufReader::new(console.stdout.take().context("no output")?)
        .lines()
        .next_line()
        .await?
        .context("no URL")?;
    let mut node = Command::new("node");
    node.arg(Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("console/tests/browser.js"))
        .args([scenario, &url, &input.to_string()]);
    run(node, 4 * SETTLED).await?.ok().map(drop)
}

/// Returns blocks with every kind of event, and their hashes. Their sizes cross BLAKE3's chunks.
fn sample_blocks() -> Result<Vec<Value>> {
    let id = "ab".repeat(32);
    let mut changes = vec![
        json!({"type": "class", "member": id, "class": "node"}),
        json!({"type": "ticketIssued", "ticket": id, "class": "witness", "expiresMs": 1_u64 << 41, "uses": 300}),
        json!({"type": "ticketRevoked", "ticket": id}),
        json!({"type": "certificateIssued", "serial": "01", "user": "joão", "groups": ["a", "b"], "expiresMs": 5}),
        json!({"type": "certificateRevoked", "serial": "01"}),
        json!({"type": "receipts", "root": id, "count": 70_000}),
        json!({"type": "command", "command": "apt-get -y upgrade"}),
    ];
    changes.extend(
        [json!(null), json!("drained"), json!({"pinned": "standby"})]
            .map(|hold| json!({"type": "hold", "member": id, "hold": hold})),
    );
    let request = json!({"request": {"keys": {"ca": true, "serviceAccount": false, "encryption": false}, "graceS": 9}});
    let steps = [
        request,
        json!("finish"),
        json!({"add": id}),
        json!({"switch": id}),
        json!({"drop": id}),
    ];
    changes.extend(steps.map(|step| json!({"type": "keyRotation", "step": step})));
    let upgrades = [
        json!({"type": "begin", "version": "1", "builds": [{"architecture": "a", "hash": id}]}),
        json!({"type": "restart", "member": id, "hash": "cd".repeat(32)}),
        json!({"type": "done", "member": id, "hash": "cd".repeat(32)}),
        json!({"type": "end", "completed": true}),
    ];
    let mut events = vec![
        json!({"type": "admit", "member": id, "name": "a", "witness": true}),
        json!({"type": "admitNode", "member": id, "name": "a"}),
        json!({"type": "leave", "member": id}),
        json!({"type": "expel", "member": id}),
        json!({"type": "transition", "member": id, "from": "worker", "to": "witness", "replaces": id}),
        json!({"type": "formation", "formation": {"voters": 3, "standbys": null, "spread": "zone"}}),
        json!({"type": "recover", "epoch": 2, "survivor": id, "keep": [id], "signature": id.repeat(2)}),
        json!({"type": "level", "level": 4}),
        json!({"type": "application", "config": {"version": 36, "settings": {"b": "c", "ab": ""}}}),
    ];
    events.extend(upgrades.map(|step| json!({"type": "upgrade", "step": step})));
    events.extend(
        changes
            .iter()
            .map(|change| json!({"type": "access", "change": change, "by": id})),
    );
    let sample = |(at, event): (usize, &Value)| {
        let block = json!({"index": at, "prev": id, "event": event, "reason": "", "epoch": 1, "term": 2, "logIndex": 3, "proposedMs": 4});
        let mut block: Block = serde_json::from_value(block)?;
        block.reason = "r".repeat((at / 2 * 256 + at % 2).saturating_sub(block.encode().len()));
        Ok(json!([block, block.hash()]))
    };
    events.iter().enumerate().map(sample).collect()
}

#[test]
fn console_shows_the_cluster_and_survives_its_leader() {
    if !has_browser() {
        return;
    }
    offline(&[], async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--zone", "attic"]).await?;
        for zone in ["cellar", "garage", "attic"] {
            cluster.add(&["--zone", zone]).await?;
        }
        cluster.settled(SETTLED).await?;
        let leader = cluster.member(&cluster.leader().await?)?;
        assert_contains(&cli(leader, "ui --listen 0.0.0.0:0").await?.refused(2)?, "loopback");
        let (api, markup) = (leader.api()?, "<img src=x onerror=alert(1)>");
        let pod = json!({"metadata": {"name": "waiting"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
        api.post("/api/v1/namespaces/default/pods", &pod).await?.want(201)?;
        let event = json!({"metadata": {"name": "a"}, "involvedObject": {"kind": "Pod", "namespace": "default", "name": "waiting"}, "message": markup});
        api.post("/api/v1/namespaces/default/events", &event).await?.want(201)?;
        // Its pods are refused at admission, so the script still finds exactly one pod.
        let labels = json!({"app": "stuck"});
        let spec = json!({"priorityClassName": "missing", "containers": [{"name": "a", "image": "a"}]});
        let deployment = json!({"metadata": {"name": "stuck", "annotations": {"note": markup}},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
        api.post("/apis/apps/v1/namespaces/default/deployments", &deployment)
            .await?
            .want(201)?;
        let claim = json!({"metadata": {"name": "data"},
            "spec": {"storageClassName": "", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        api.post("/api/v1/namespaces/default/persistentvolumeclaims", &claim)
            .await?
            .want(201)?;
        let name = leader.name.clone();
        browse(
            leader,
            "cluster",
            json!({"leader": name, "pid": leader.pid(), "markup": markup, "blocks": sample_blocks()?}),
        )
        .await?;
        cluster.member_mut(&name)?.exit(SETTLED).await?;
        cluster.finish().await
    });
}

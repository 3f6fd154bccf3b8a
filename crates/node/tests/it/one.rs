//! A single member: startup, serving, graceful shutdown, and durability across SIGTERM and SIGKILL.

use std::os::unix::fs::PermissionsExt;

use anyhow::ensure;
use engenho_harness::{Access, Cluster, eventually};

use crate::support::{READY, binary, config_maps, create, side_by_side, until_node_is_ready, value};

#[test]
fn single_member_keeps_its_data_across_stop_and_kill() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let member = &cluster.members[0];
        let mode = std::fs::metadata(member.kubeconfig())?.permissions().mode() & 0o777;
        ensure!(mode == 0o600, "the kubeconfig has mode {mode:o}");
        let status = member.status().await?;
        ensure!(
            status.quorum && status.members.len() == 1 && status.names_of("voter") == ["n1"],
            "{status:?}"
        );

        let api = member.api()?;
        let version = api.get("/version").await?.want(200)?.json()?;
        ensure!(
            version["gitVersion"]
                .as_str()
                .is_some_and(|of| of.starts_with(engenho_member::KUBERNETES_VERSION)),
            "{version}"
        );
        for namespace in ["default", "kube-system", "kube-public", "kube-node-lease"] {
            api.get(&format!("/api/v1/namespaces/{namespace}")).await?.want(200)?;
        }
        until_node_is_ready(&api, "n1").await?;
        eventually("one healthy machine passes the check", READY, async || {
            member.cli(&["status", "--check"]).await?.ok()
        })
        .await?;
        create(&api, "kept").await?;
        api.get(&config_maps("kept")).await?.want(200)?;
        api.delete(&config_maps("absent")).await?.want(404)?;

        let anonymous = member.api_as(Access::Anonymous)?;
        anonymous.get("/readyz").await?.want(200)?;
        anonymous.get(&config_maps("kept")).await?.want(403)?;
        let stranger = member.api_as(Access::Token("nobody-gave-this".into()))?;
        stranger.get(&config_maps("kept")).await?.want(401)?;

        let member = &mut cluster.members[0];
        // `cargo xtask bench deadlines` measures how long the shutdown takes.
        member.stop(READY).await?;
        let log = std::fs::read_to_string(member.log())?;
        ensure!(!log.contains("shutdown timed out"), "{log}");
        let after = member.status().await;
        ensure!(after.is_err(), "a member that is down answered");
        member.up()?;
        member.ready(READY).await?;
        let api = member.api()?;
        ensure!(value(&api, "kept").await? == "kept");
        create(&api, "kept-too").await?;

        member.kill().await?;
        member.up()?;
        member.ready(READY).await?;
        let api = member.api()?;
        ensure!(value(&api, "kept").await? == "kept" && value(&api, "kept-too").await? == "kept-too");
        cluster.finish().await
    });
}

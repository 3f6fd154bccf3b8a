//! The cluster's Kubernetes version and settings: creation, inheritance, upgrade and restore.

use std::time::Instant;

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Load, MemberProcess, eventually, prepare};
use serde_json::{Value, json};

use super::{cli_json, start};
use crate::support::{READY, SETTLED, binary, gentle, require_all, set_config, side_by_side};

const LOADS: &str = "loads";
const ISSUER: &str = "https://id.example.test";

async fn get(member: &MemberProcess, path: &str) -> anyhow::Result<Value> {
    member.api()?.get(path).await?.want(200)?.json()
}

async fn require_version(member: &MemberProcess, version: &str) -> anyhow::Result<()> {
    let status = cli_json(member, &["status"]).await?;
    ensure!(status["kubernetes"]["version"] == version, "{status}");
    let served = get(member, "/version").await?;
    ensure!(served["minor"].as_str() == version.strip_prefix("1."), "{served}");
    let release = served["gitVersion"].as_str().unwrap_or_default();
    ensure!(release.starts_with(&format!("v{version}.")), "{served}");
    Ok(())
}

#[test]
fn version_is_raised_under_writes_and_snapshots_keep_theirs() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let path = |name: &str| cluster.root().join(name).to_string_lossy().into_owned();
        let (passphrase, after) = (path("pass"), path("after.snapshot"));
        std::fs::write(&passphrase, "correct horse")?;
        let flags = [
            "--kubernetes-version=1.34",
            "--format-level=6",
            "--snapshot-passphrase-file",
            &passphrase,
        ];
        for _ in 0..3 {
            cluster.add(&flags).await?;
        }
        cluster.settled(SETTLED).await?;
        let (first, api) = (&cluster.members[0], cluster.members[0].api()?);
        let rule = json!({"apiGroups": [""], "resources": ["pods/exec"], "verbs": ["get"]});
        let role = json!({"metadata": {"name": "shell"}, "rules": [rule]});
        api.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role)
            .await?
            .want(201)?;

        let unserved = first.cli(&["upgrade", "kubernetes", "1.35", "--yes"]).await?;
        ensure!(unserved.refused(4)?.contains("does not serve Kubernetes 1.35"));
        let listed = first.cli(&["upgrade", "kubernetes", "1.36", "--dry-run"]).await?.ok()?;
        ensure!(
            listed.contains("ClusterRole shell") && listed.contains("MutatingAdmissionPolicy"),
            "{listed}"
        );
        ensure!(cli_json(first, &["status"]).await?["formatLevel"] == 6);
        require_version(first, "1.34").await?;

        prepare(&api, LOADS).await?;
        let load = Load::start(cluster.clients_without("")?, gentle(LOADS, 0));
        let raised = cli_json(first, &["upgrade", "kubernetes", "1.36", "--yes"]).await?;
        load.resumed_after(Instant::now(), READY).await?;
        require_all(&api, LOADS, &load.stop().await?).await?;
        for member in &cluster.members {
            eventually("the member and its Node are at 1.36", SETTLED, async || {
                let node = get(member, &format!("/api/v1/nodes/{}", member.name)).await?;
                ensure!(
                    node["status"]["nodeInfo"]["kubeletVersion"]
                        .to_string()
                        .contains("v1.36."),
                    "{node}"
                );
                require_version(member, "1.36").await
            })
            .await?;
        }
        get(first, "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies").await?;
        let lower = first.cli(&["upgrade", "kubernetes", "1.34", "--yes"]).await?;
        ensure!(lower.refused(4)?.contains("cannot be lowered"));
        ensure!(first.cli(&["chain", "log"]).await?.ok()?.contains("Kubernetes 1.36"));
        cli_json(first, &["snapshot", "save", &after, "--passphrase-file", &passphrase]).await?;

        // Its flags still say 1.34.
        cluster.members[1].stop(READY).await?;
        start(&mut cluster.members[1]).await?;
        require_version(&cluster.members[1], "1.36").await?;
        cluster.kill_all().await?;

        let before = raised["snapshot"].as_str().context("no snapshot")?;
        for (name, file, version) in [("old", before, "1.34"), ("new", after.as_str(), "1.36")] {
            let mut fresh = MemberProcess::new(binary(), cluster.root(), name);
            let manifest = cli_json(&fresh, &["snapshot", "inspect", file, "--passphrase-file", &passphrase]).await?;
            ensure!(manifest["kubernetesVersion"] == version, "{manifest}");
            fresh
                .cli(&["snapshot", "restore", file, "--passphrase-file", &passphrase, "--yes"])
                .await?
                .ok()?;
            start(&mut fresh).await?;
            require_version(&fresh, version).await?;
            fresh.kill().await?;
        }
        cluster.finish().await
    });
}

#[test]
fn upgrade_that_stops_pods_needs_force_and_its_snapshot_outlives_its_passphrase() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let passphrase = cluster.root().join("pass").to_string_lossy().into_owned();
        std::fs::write(&passphrase, "correct horse")?;
        let flags = [
            "--kubernetes-version=1.34",
            "--snapshot-interval=1s",
            "--snapshot-keep=1",
            "--snapshot-passphrase-file",
            &passphrase,
        ];
        cluster.add(&flags).await?;
        let member = &cluster.members[0];
        let pod = json!({"containers": [{"name": "main", "image": "a"}], "hostAliases": [{"ip": "::ffff:192.0.2.1"}]});
        let deployment = json!({"metadata": {"name": "web"}, "spec": {
            "replicas": 0,
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod},
        }});
        let deployments = "/apis/apps/v1/namespaces/default/deployments";
        member.api()?.post(deployments, &deployment).await?.want(201)?;

        let refused = member.cli(&["upgrade", "kubernetes", "1.36", "--yes"]).await?;
        ensure!(refused.refused(4)?.contains("Deployment default/web"));
        require_version(member, "1.34").await?;
        let raised = cli_json(member, &["upgrade", "kubernetes", "1.36", "--yes", "--force"]).await?;
        let before = raised["snapshot"].as_str().context("no snapshot")?;
        ensure!(before.contains("/before-upgrade."), "{before}");

        std::fs::write(&passphrase, "battery staple")?;
        set_config(member, &[&format!("snapshot-passphrase-file={passphrase}")]).await?;
        // The third has the new passphrase for certain, and the fourth shows that its pruning is over.
        let mut seen = Vec::new();
        for _ in 0..4 {
            let newest = eventually("another snapshot is saved", SETTLED, async || {
                let listed = cli_json(member, &["snapshot", "list"]).await?;
                let newest = listed["snapshots"].as_array().and_then(|all| all.last());
                let newest = newest.context("no snapshots")?["path"].clone();
                ensure!(!seen.contains(&newest));
                Ok(newest)
            })
            .await?;
            seen.push(newest);
        }
        std::fs::write(&passphrase, "correct horse")?;
        let manifest = cli_json(
            member,
            &["snapshot", "inspect", before, "--passphrase-file", &passphrase],
        )
        .await?;
        ensure!(manifest["kubernetesVersion"] == "1.34", "{manifest}");
        cluster.finish().await
    });
}

#[test]
fn joiner_inherits_the_settings_and_conflicts_are_refused() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let flags = [
            "--kubernetes-version=1.36",
            "--cluster-domain=example.test",
            "--feature-gates=RelaxedServiceNameValidation=false",
            "--service-account-issuer",
            ISSUER,
        ];
        cluster.add(&flags).await?;
        let (ticket, mut joiner) = (cluster.members[0].ticket(1).await?, cluster.next_member());
        joiner.flags.push("--cluster-domain=other.test".to_owned());
        joiner.join(&ticket, false)?;
        ensure!(joiner.exit(READY).await?.code() == Some(4));
        ensure!(joiner.log_tail(20).contains("was created with example.test"));
        ensure!(cluster.status().await?.members.len() == 1);
        joiner.flags.pop();
        joiner.join(&ticket, false)?;
        joiner.ready(READY).await?;

        require_version(&joiner, "1.36").await?;
        ensure!(cli_json(&joiner, &["status"]).await?["kubernetes"]["clusterDomain"] == "example.test");
        ensure!(get(&joiner, "/.well-known/openid-configuration").await?["issuer"] == ISSUER);
        let service = json!({"metadata": {"name": "1st"}, "spec": {"ports": [{"port": 80}]}});
        joiner
            .api()?
            .post("/api/v1/namespaces/default/services", &service)
            .await?
            .want(422)?;

        joiner.stop(READY).await?;
        joiner.flags.push("--feature-gates=EnvFiles=false".to_owned());
        joiner.up()?;
        ensure!(joiner.exit(READY).await?.code() == Some(4));
        ensure!(joiner.log_tail(20).contains("was created with EnvFiles=true"));
        cluster.finish().await
    });
}

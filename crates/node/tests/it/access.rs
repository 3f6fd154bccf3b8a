//! Member classes, TLS passthrough on nodes, and revocation.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_harness::{Access, ApiClient, Cluster, MemberProcess, eventually};
use serde_json::{Value, json};

use crate::support::{binary, cli_json, side_by_side};

const SOON: Duration = Duration::from_secs(60);
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

async fn join(cluster: &mut Cluster, ticket_flag: &str, flags: &[&str]) -> Result<()> {
    let ticket = cluster.member("n1")?.ticket_with(&[ticket_flag]).await?;
    let mut member = cluster.next_member();
    member.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    member.join(&ticket, false)?;
    member.ready(SOON).await?;
    cluster.members.push(member);
    Ok(())
}

/// Issues an administrator's kubeconfig at `issuer`, for the API of the member `server`.
async fn kubeconfig(issuer: &MemberProcess, server: &str, path: &Path) -> Result<ApiClient> {
    let url = eventually("the member's API is known", SOON, async || {
        let status = cli_json(issuer, &["status"]).await?;
        let found = status["members"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|member| member["name"] == server);
        Ok(
            found.filter(|member| member["apiReady"] == true).context("not yet")?["api"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        )
    })
    .await?;
    issuer
        .cli(&["kubeconfig", "--server", &url, "--out", &path.to_string_lossy()])
        .await?
        .ok()?;
    ApiClient::from_kubeconfig(path)
}

/// Waits until listing Secrets on a new connection returns this HTTP status.
async fn until_secrets_answer(kubeconfig: &Path, status: u16) -> Result<()> {
    eventually(&format!("{} gets {status}", kubeconfig.display()), SOON, async || {
        ApiClient::from_kubeconfig(kubeconfig)?
            .get(SECRETS)
            .await?
            .want(status)
            .map(drop)
    })
    .await
}

async fn until_refused(cluster: &Cluster, ticket: &str, want: &str) -> Result<()> {
    let mut late = cluster.next_member();
    late.join(ticket, false)?;
    ensure!(!late.exit(SOON).await?.success());
    ensure!(late.log_tail(9).contains(want), "{}", late.log_tail(9));
    Ok(())
}

#[test]
fn node_class_serves_kubectl_but_rejects_admin_commands_until_changed() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        join(
            &mut cluster,
            "--node",
            &["--label=node-restriction.kubernetes.io/pci=true", "--label=rack=7"],
        )
        .await?;
        let (control, node) = (cluster.member("n1")?, cluster.member("n2")?);
        let through = cluster.root().join("through-node");
        let api = kubeconfig(control, "n2", &through).await?;
        until_secrets_answer(&through, 200).await?;
        ApiClient::with_access(&through, Access::Anonymous)?
            .get(SECRETS)
            .await?
            .want(403)?;
        let labels = eventually("the Node has its labels", SOON, async || {
            let labels = api.get("/api/v1/nodes/n2").await?.json()?["metadata"]["labels"].clone();
            ensure!(labels["rack"] == "7", "{labels}");
            Ok(labels)
        })
        .await?;
        assert_eq!(labels["node-restriction.kubernetes.io/pci"], Value::Null);

        for command in [
            &["ticket"][..],
            &["kubeconfig"],
            &["release", "n2"],
            &["expel", "n1"],
            &["drain", "n1"],
            &["reboot", "n2", "--yes"],
            &["shutdown", "--all", "--yes"],
            &["class", "n2", "control"],
            &["formation", "set", "--voters", "3"],
            &["upgrade", "abort"],
        ] {
            let refusal = node.cli(command).await?.refused(4)?;
            assert!(refusal.contains("this member is a node"), "{command:?}: {refusal}");
        }
        assert!(
            control
                .cli(&["promote", "n2"])
                .await?
                .refused(4)?
                .contains("engenho class n2 control")
        );
        assert!(control.cli(&["status"]).await?.ok()?.contains("worker (node)"));
        let keys = node.data_dir().join("material.json");
        assert!(!node.kubeconfig().exists() && !keys.exists());

        control.cli(&["class", "n2", "control"]).await?.ok()?;
        until_secrets_answer(&node.kubeconfig(), 200).await?;
        eventually("the member becomes a standby", SOON, async || {
            let status = cli_json(control, &["status"]).await?;
            let mut members = status["members"].as_array().into_iter().flatten();
            ensure!(members.any(|member| member["role"] == "standby"), "{status}");
            keys.exists().then_some(()).context("no keys")
        })
        .await?;
        let its_own = cluster.root().join("its-own");
        std::fs::copy(node.kubeconfig(), &its_own)?;
        assert!(
            control
                .cli(&["class", "n2", "node"])
                .await?
                .refused(4)?
                .contains("engenho demote n2 --worker")
        );
        let mut demote = control.command(&["demote", "n2", "--worker"]);
        demote.env("SUDO_USER", "alice");
        engenho_harness::run(demote, 2 * SOON).await?.ok()?;
        let said = control.cli(&["class", "n2", "node"]).await?.ok()?;
        assert!(said.contains("had the cluster's keys"), "{said}");
        until_secrets_answer(&its_own, 401).await?;
        until_secrets_answer(&through, 200).await?;
        eventually("the member's credentials are deleted", SOON, async || {
            (!keys.exists() && !node.kubeconfig().exists())
                .then_some(())
                .context("not yet")
        })
        .await?;

        node.cli(&["leave"]).await?.ok()?;
        let log = control.cli(&["chain", "log"]).await?.ok()?;
        assert!(
            log.contains("n2 admitted as a node") && log.contains("n2: class control, by n1"),
            "{log}"
        );
        let is_demotion =
            |line: &str| line.contains("n2 pinned as a worker, by n1") && line.contains("asked for by alice (sudo as ");
        assert!(log.lines().any(is_demotion), "{log}");
        control.cli(&["chain", "verify"]).await?.ok()?;
        cluster.finish().await
    });
}

#[test]
fn witness_rejects_admin_commands() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        join(&mut cluster, "--witness", &[]).await?;
        for command in [&["ticket"][..], &["kubeconfig"], &["drain", "n1"]] {
            assert!(
                cluster
                    .member("n2")?
                    .cli(command)
                    .await?
                    .refused(4)?
                    .contains("is a witness")
            );
        }
        cluster.member("n2")?.cli(&["leave"]).await?.ok()?;
        cluster.finish().await
    });
}

#[test]
fn expel_revokes_the_members_kubeconfigs_watches_and_tickets() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&[]).await?;
        cluster
            .member("n1")?
            .cli(&["formation", "set", "--standbys", "0"])
            .await?
            .ok()?;
        cluster.add(&[]).await?;
        let stolen = cluster.root().join("stolen");
        let api = kubeconfig(cluster.member("n2")?, "n1", &stolen).await?;
        let ticket = cluster.member("n2")?.ticket(1).await?;
        let mut watch = api.lines(&format!("{SECRETS}?watch=1")).await?;
        cluster.member_mut("n2")?.kill().await?;

        let founder = cluster.member("n1")?;
        let expelled = cli_json(founder, &["expel", "n2", "--disk-is-safe"]).await?;
        let again = founder.cli(&["expel", "n2"]).await?.refused(2)?;
        ensure!(again.contains("n2 is already expelled"), "{again}");
        assert_eq!(expelled["hadKeys"], false);
        assert_eq!(expelled["mayHaveKeys"], true);
        assert_eq!(expelled["imagesUnchecked"], true);
        let ended = tokio::time::timeout(SOON, watch.next(2 * SOON))
            .await
            .context("the watch is still open")?;
        assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
        until_secrets_answer(&stolen, 401).await?;
        until_secrets_answer(&founder.kubeconfig(), 200).await?;
        until_refused(&cluster, &ticket, "issuer is no control member").await?;
        cluster.finish().await
    });
}

#[test]
fn format_level_is_raised_while_a_member_is_down() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--format-level=6"]).await?;
        cluster.add(&[]).await?;
        cluster.settled(SOON).await?;
        // After its restart, n1 has no heartbeat of n2.
        cluster.kill_all().await?;
        let founder = cluster.member_mut("n1")?;
        founder.up()?;
        founder.ready(SOON).await?;
        let refusal = founder.cli(&["upgrade", "finalize", "--yes"]).await?.refused(4)?;
        for way_out in ["engenho expel n2", "engenho upgrade finalize --force"] {
            ensure!(refusal.contains(way_out), "{refusal}");
        }
        let finalized = cli_json(founder, &["upgrade", "finalize", "--force", "--yes"]).await?;
        assert_eq!(finalized["formatLevel"], revoada_core::format::SUPPORTED.max);
        assert_eq!(founder.status().await?.names_of("worker"), ["n2"]);
        cluster.finish().await
    });
}

#[test]
fn tickets_and_kubeconfigs_are_listed_and_revoked_one_by_one() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let member = cluster.member("n1")?;
        let (first, second) = (
            cli_json(member, &["ticket"]).await?,
            cli_json(member, &["ticket", "--node"]).await?,
        );
        let id = first["id"].as_str().context("no id")?;
        assert!(member.cli(&["ticket", "list"]).await?.ok()?.contains(&id[..10]));
        assert!(
            member
                .cli(&["ticket", "revoke", "ffffffffff"])
                .await?
                .refused(2)?
                .contains("ticket list")
        );
        member.cli(&["ticket", "revoke", &id[..10]]).await?.ok()?;
        let left = json!([{"id": second["id"], "class": "node", "expiresMs": second["expiresMs"], "usesLeft": 1, "issuer": "n1"}]);
        assert_eq!(cli_json(member, &["ticket", "list"]).await?, left);
        until_refused(&cluster, first["ticket"].as_str().context("no ticket")?, "was revoked").await?;

        let paths = ["revoked", "kept"].map(|name| cluster.root().join(name));
        for path in &paths {
            kubeconfig(member, "n1", path).await?;
        }
        let listed = cli_json(member, &["kubeconfig", "list"]).await?;
        member
            .cli(&[
                "kubeconfig",
                "revoke",
                &listed[0]["id"].as_str().context("no id")?[..10],
            ])
            .await?
            .ok()?;
        until_secrets_answer(&paths[0], 401).await?;
        until_secrets_answer(&paths[1], 200).await?;
        let listed = cli_json(member, &["kubeconfig", "list"]).await?;
        assert_eq!([&listed[0]["revoked"], &listed[1]["revoked"]], [true, false]);
        cluster.finish().await
    });
}

#[test]
fn status_warns_while_the_member_file_cannot_be_saved() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 1).await?;
        let member = cluster.member("n1")?;
        let until_warns = async |expected: bool| {
            eventually("the warning changes", SOON, async || {
                let warnings = cli_json(member, &["status"]).await?["warnings"].to_string();
                ensure!(warnings.contains("failed to save") == expected, "{warnings}");
                Ok(())
            })
            .await
        };
        // The member may write the file between the two steps.
        let file = member.data_dir().join("member.bin");
        eventually("a directory replaces the file", SOON, async || {
            std::fs::remove_file(&file)?;
            Ok(std::fs::create_dir(&file)?)
        })
        .await?;
        member.ticket(1).await?;
        until_warns(true).await?;
        std::fs::remove_dir(&file)?;
        until_warns(false).await?;
        ensure!(file.is_file());
        cluster.finish().await
    });
}

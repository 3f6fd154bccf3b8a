//! Machines that form one cluster from a join secret, a reinstalled founder, and the secret's revocation.

use anyhow::{Result, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually, run_cli};
use serde_json::Value;

use crate::support::{READY, binary, side_by_side};

/// Waits until `engenho status` fails with this reason.
async fn waits(member: &MemberProcess, reason: &str) -> Result<()> {
    eventually(reason, READY, async || {
        let said = member.cli(&["status"]).await?.refused(1)?;
        ensure!(said.contains("is waiting to join") && said.contains(reason), "{said}");
        Ok(())
    })
    .await
}

#[test]
fn secret_that_the_cluster_does_not_know_is_reported_until_it_is_added() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.stop_all(READY).await?;
        let (file, root) = (cluster.root().join("secret"), cluster.root().join("image"));
        std::fs::write(&file, run_cli(binary(), &["join-secret", "generate"]).await?.ok()?)?;
        let (file, data) = (file.display().to_string(), root.join("var/lib/engenho"));
        let flags = [
            format!("--join-secret-file={file}"),
            "--join-peers=127.0.0.1:1".to_owned(),
        ];
        let install = async |member: &MemberProcess| {
            std::fs::create_dir_all(&data)?;
            std::fs::copy(member.data_dir().join("member.bin"), data.join("member.bin"))?;
            let root = format!("--root={}", root.display());
            run_cli(
                binary(),
                &["install", "--init=systemd", "--dry-run", &root, &flags[0], &flags[1]],
            )
            .await
        };
        let (member, unknown) = (&mut cluster.members[0], "does not know the join secret");
        ensure!(install(member).await?.refused(4)?.contains(unknown));

        member.flags.extend(flags.clone());
        member.up()?;
        member.ready(READY).await?;
        let warns = async |is_expected: bool| {
            eventually("the warning to change", READY, async || {
                let status = member.cli(&["status", "-ojson"]).await?.ok()?;
                ensure!(status.contains(unknown) == is_expected, "{status}");
                Ok(())
            })
            .await
        };
        warns(true).await?;
        member.cli(&["join-secret", "add", &file]).await?.ok()?;
        warns(false).await?;
        eventually("install to accept the secret", READY, async || {
            install(member).await?.ok()
        })
        .await?;
        cluster.finish().await
    });
}

#[test]
fn machines_with_one_secret_form_one_cluster() {
    side_by_side(async || {
        let generated = run_cli(binary(), &["join-secret", "generate", "-o", "json"]).await?;
        assert!(generated.stderr.contains("full control"), "{}", generated.stderr);
        let generated: Value = serde_json::from_str(&generated.ok()?)?;
        let (secret, id) = (generated["secret"].as_str().unwrap(), generated["id"].as_str().unwrap());
        let mut cluster = Cluster::empty(binary())?;
        let mut members = ["a", "b"].map(|name| MemberProcess::new(binary(), cluster.root(), name));
        members.sort_by_key(|member| member.addresses.mesh.to_string());
        let peers = members.each_ref().map(|member| member.addresses.mesh.to_string());
        for member in &mut members {
            member.flags.push(format!("--join-peers={}", peers.join(",")));
            member.environment.push(("ENGENHO_JOIN_SECRET".into(), secret.into()));
        }
        let [mut founder, mut second] = members;

        founder.up()?;
        waits(&founder, &format!("{} does not answer", peers[1])).await?;
        second.up()?;
        founder.ready(READY).await?;
        second.ready(READY).await?;
        let log = founder.cli(&["chain", "log"]).await?.ok()?;
        ensure!(
            log.contains(&format!("joined with the join secret {}", &id[..10])),
            "{log}"
        );

        // The other machine is reinstalled. It joins only once the operator has freed its name.
        second.kill().await?;
        std::fs::remove_dir_all(second.data_dir())?;
        second.up()?;
        waits(&second, &format!("engenho expel {} --disk-is-safe", second.name)).await?;
        let said = founder.cli(&["expel", &second.name, "--disk-is-safe"]).await?.ok()?;
        ensure!(said.contains("stays valid"), "{said}");
        second.ready(READY).await?;

        // Then it is stolen, with the secret and perhaps the keys. A slow rotation is in progress.
        let before = cluster.root().join("before.kubeconfig");
        std::fs::copy(founder.kubeconfig(), &before)?;
        founder.cli(&["rotate", "ca", "--grace", "1h", "--yes"]).await?.ok()?;
        founder.cli(&["ticket"]).await?.ok()?;
        second.kill().await?;
        let expelled = founder.cli(&["expel", &second.name, "-o", "json"]).await?.ok()?;
        let renewed = engenho_harness::ApiClient::from_kubeconfig(&founder.kubeconfig())?;
        renewed.get("/api/v1/secrets").await?.want(200)?;
        let expelled: Value = serde_json::from_str(&expelled)?;
        assert_eq!(expelled["revokedJoinSecrets"], serde_json::json!([id]));
        assert_eq!(
            expelled["reissue"].to_string(),
            r#"["tickets","joinSecrets","kubeconfigs","serviceAccountTokens","snapshotPassphrase","secrets"]"#
        );
        let keys = founder.cli(&["keys", "status"]).await?.ok()?;
        ensure!(
            keys.contains("ca, service-account-key, encryption-key: completed"),
            "{keys}"
        );
        founder.kill().await?;
        founder.up()?;
        founder.ready(READY).await?;
        let stolen = engenho_harness::ApiClient::from_kubeconfig(&before)?;
        stolen.get("/api/v1/secrets").await?.want(401)?;
        let mut late = MemberProcess::new(binary(), cluster.root(), "late");
        (late.flags, late.environment) = (founder.flags.clone(), founder.environment.clone());
        late.up()?;
        ensure!(late.exit(READY).await?.code() == Some(4) && late.log_tail(5).contains("has revoked"));

        // The reinstalled founder creates no second cluster, although nobody answers.
        founder.kill().await?;
        std::fs::remove_dir_all(founder.data_dir())?;
        founder.up()?;
        waits(&founder, &format!("{} does not answer", peers[1])).await?;
        founder.stop(READY).await?;
        cluster.members.extend([founder, second, late]);
        for member in &cluster.members {
            ensure!(!std::fs::read_to_string(member.log())?.contains(secret));
        }
        cluster.finish().await
    });
}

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
        waits(&second, &format!("engenho expel {}", second.name)).await?;
        let said = founder.cli(&["expel", &second.name]).await?.ok()?;
        ensure!(said.contains("is still valid"), "{said}");
        second.ready(READY).await?;

        founder.cli(&["ticket", "revoke", id]).await?.ok()?;
        founder.kill().await?;
        founder.up()?;
        founder.ready(READY).await?;
        let mut late = MemberProcess::new(binary(), cluster.root(), "late");
        (late.flags, late.environment) = (founder.flags.clone(), founder.environment.clone());
        late.up()?;
        ensure!(late.exit(READY).await?.code() == Some(4) && late.log_tail(5).contains("has revoked"));

        // The reinstalled founder creates no second cluster, although nobody answers.
        second.kill().await?;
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

//! The compliance scan on real members. engenho-kensa's own tests make each control fail.

use anyhow::Result;
use engenho_harness::{Access, Cluster, MemberProcess};
use serde_json::json;

use super::{Shell, assert_contains, cli, cli_json, has_programs};
use crate::support::{binary, set_config, side_by_side};

async fn failing(member: &MemberProcess) -> Result<String> {
    let report = cli_json(member, "compliance scan").await?;
    let failed = report["controls"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|control| control["status"] == "fail");
    Ok(Vec::from_iter(failed.filter_map(|control| control["id"].as_str())).join(" "))
}

#[test]
fn hardened_profile_passes_until_a_member_or_namespace_is_weakened() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let shell = Shell::new(cluster.root())?;
        cluster.add(&["--profile", "hardened"]).await?;
        let (member, api) = (&cluster.members[0], cluster.members[0].api()?);
        assert_eq!(failing(member).await?, "");
        assert_contains(&cli(member, "compliance scan --strict").await?.ok()?, " 0 fail");
        let anonymous = member.api_as(Access::Anonymous)?;
        anonymous.get("/readyz").await?.want(200)?;
        anonymous.get("/version").await?.want(401)?;
        let (pods, pod) = (
            "/api/v1/namespaces/default/pods",
            json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}),
        );
        assert_contains(&api.post(pods, &pod).await?.want(403)?.text(), "restricted");

        let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
        api.merge_patch("/api/v1/namespaces/default", &label).await?.want(200)?;
        api.post(pods, &pod).await?.want(201)?;
        shell
            .run("chmod g+r ../n1 ../n1/admin.kubeconfig ../n1/member.key; echo token,ana,1 >tokens")
            .await?;
        assert_eq!(
            failing(member).await?,
            "1.1.11 1.1.13 1.1.21 5.2.6 5.2.7 5.2.8 5.2.9 5.6.2 5.6.3 pss.restricted"
        );
        assert_eq!(cli(member, "compliance scan --strict").await?.code, Some(1));

        let tokens = format!("token-auth-file={}", shell.path("tokens"));
        set_config(member, &["profile=default", &tokens]).await?;
        cluster.add(&[]).await?;
        let member = &cluster.members[1];
        assert_contains(
            &failing(member).await?,
            " 1.2.1 1.2.2 1.2.3 1.2.16 1.2.18 1.2.19 1.2.30 3.2.1 5.2.1 ",
        );
        assert_contains(&cli(member, "compliance scan").await?.ok()?, "a token file is set");
        if has_programs(&["trestle"]) {
            std::fs::write(
                shell.path("results.json"),
                cli(member, "compliance scan -o oscal").await?.ok()?,
            )?;
            let said = shell.run("mkdir w; cd w; trestle init; trestle import -f ../results.json -o scan; trestle validate -t assessment-results -n scan");
            assert_contains(&said.await?, "\nVALID");
        }
        cluster.finish().await
    });
}

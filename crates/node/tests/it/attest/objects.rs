//! Members and blocks as objects, and commands with `--kubeconfig`.

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, eventually, run_cli};
use serde_json::{Value, json};

use super::{assert_contains, cli, cli_json, grant};
use crate::support::{READY, SETTLED, binary, side_by_side};

const MEMBERS: &str = "/apis/revoada.engenho.io/v1alpha1/members";
const BLOCKS: &str = "/apis/revoada.engenho.io/v1alpha1/blocks";

#[test]
fn members_and_blocks_are_listed_watched_and_read_only() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        let api = cluster.members[1].api()?;
        let table = api
            .get_accepting(MEMBERS, "application/json;as=Table;v=v1;g=meta.k8s.io")
            .await?;
        assert_contains(std::str::from_utf8(&table)?, r#"["n3","voter","control","alive","#);
        let (status, genesis) = (cluster.status().await?, api.get(&format!("{BLOCKS}/0")).await?.json()?);
        assert_eq!(genesis["status"]["hash"], status.cluster_id);
        assert_eq!(
            api.get(BLOCKS).await?.json()?["items"][status.chain.height as usize]["status"]["hash"],
            status.chain.head
        );
        assert_eq!(
            api.get(&format!("{MEMBERS}?labelSelector=revoada.engenho.io/role=worker"))
                .await?
                .json()?["items"],
            json!([])
        );
        api.get(&format!("{MEMBERS}/n9")).await?.want(404)?;
        api.delete(&format!("{MEMBERS}/n1")).await?.want(405)?;
        api.post(BLOCKS, &genesis).await?.want(405)?;
        assert_contains(
            &api.get("/openapi/v3/apis/revoada.engenho.io/v1alpha1")
                .await?
                .json()?
                .to_string(),
            "The failure domain.",
        );
        assert_eq!(
            api.get(&format!("{MEMBERS}?watch=1&resourceVersion=2")).await?.json()?["object"]["code"],
            410
        );
        eventually("the promotion is an Event", READY, async || {
            let events = api
                .get("/api/v1/events?fieldSelector=involvedObject.kind=Member,reason=RoleChanged")
                .await?
                .json()?
                .to_string();
            ensure!(events.contains("n3: ") && events.contains("voter ("), "{events}");
            Ok(())
        })
        .await?;

        let mut watch = api
            .lines(&format!("{MEMBERS}?watch=1&fieldSelector=metadata.name=n3"))
            .await?;
        let mut until = async |is_it: fn(&Value) -> bool| {
            while !is_it(&watch.next(SETTLED).await?.context("the watch ended")?) {}
            anyhow::Ok(())
        };
        until(|event| event["type"] == "ADDED").await?;
        cluster.members[2].kill().await?;
        until(|event| event["type"] == "MODIFIED" && event["object"]["status"]["state"] == "dead").await?;
        cli(&cluster.members[1], "expel n3 --disk-is-safe").await?.ok()?;
        until(|event| event["type"] == "DELETED").await?;
        cluster.finish().await
    });
}

/// Leaves a pod unschedulable, and the user with the right to see that.
async fn problems_need_the_right_to_list_pods(admin: &ApiClient, user: &ApiClient) -> anyhow::Result<()> {
    const WORKLOADS: &str = "/apis/status.engenho.io/workloads";
    let spec = json!({"nodeSelector": {"gpu": "yes"}, "containers": [{"name": "app", "image": "app"}]});
    let pod = json!({"metadata": {"name": "stuck"}, "spec": spec});
    eventually("the pod is created", READY, async || {
        admin.post("/api/v1/namespaces/default/pods", &pod).await?.want(201)
    })
    .await?;
    let sees_problem = async |client: &ApiClient| {
        let workloads = client.get(WORKLOADS).await?.want(200)?.json()?;
        ensure!(workloads["problems"][0]["pod"] == "stuck", "{workloads}");
        Ok(())
    };
    eventually("the problem is reported", READY, async || sees_problem(admin).await).await?;
    for path in [WORKLOADS, "/engenho/v1/status"] {
        let shown = user.get(path).await?.want(200)?.text();
        ensure!(!shown.contains("default/stuck"), "{shown}");
    }
    let binding = json!({"metadata": {"name": "ana"}, "subjects": [{"kind": "User", "name": "ana"}],
        "roleRef": {"kind": "ClusterRole", "name": "view"}});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    admin.post(bindings, &binding).await?.want(201)?;
    eventually("the user sees the problem", READY, async || sees_problem(user).await).await
}

#[test]
fn commands_work_through_a_kubeconfig_under_rbac() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 4).await?;
        let (member, file) = (&cluster.members[0], cluster.root().join("ana.kubeconfig"));
        cli(member, &format!("kubeconfig --user ana --out {}", file.display()))
            .await?
            .ok()?;
        let ana = async |line: &str| {
            run_cli(
                binary(),
                &Vec::from_iter(line.split(' ').chain(["--kubeconfig", file.to_str().unwrap()])),
            )
            .await
        };
        assert_contains(&ana("status").await?.refused(4)?, "/engenho/v1/status");
        let (api, as_ana) = (member.api()?, ApiClient::from_kubeconfig(&file)?);
        as_ana.get(MEMBERS).await?.want(403)?;

        grant(
            &api,
            "ana",
            json!({"nonResourceURLs": ["/engenho/*"], "verbs": ["get"]}),
        )
        .await?;
        assert_contains(&ana("status").await?.ok()?, "n4");
        problems_need_the_right_to_list_pods(&api, &as_ana).await?;
        assert_contains(
            &ana("status --check").await?.stdout,
            "pod default/stuck is unschedulable",
        );
        assert_contains(&ana("chain verify").await?.ok()?, "ok: ");
        for line in ["ticket", "drain n2", "kubeconfig", "formation set --voters 1"] {
            ana(line).await?.refused(4)?;
        }

        grant(&api, "ana", json!({"nonResourceURLs": ["/engenho/*"], "verbs": ["*"]})).await?;
        assert_contains(&ana("ticket --node").await?.ok()?, "engenho1");
        for line in [
            "leave",
            "image list",
            "image rm a",
            "keys passphrase",
            "upgrade /bin/true --yes",
        ] {
            assert_contains(&ana(line).await?.refused(2)?, "without --kubeconfig");
        }
        let refusal = ana("reboot --all --exec true --yes").await?.refused(4)?;
        assert_contains(&refusal, "cluster-admin");
        as_ana.post("/engenho/v1/leave", &json!(null)).await?.want(400)?;
        // The member that serves the request loses its replica.
        ana("drain n1").await?.ok()?;
        assert_eq!(cluster.settled(SETTLED).await?.names_of("worker"), ["n1"]);
        assert_contains(&ana("chain log").await?.ok()?, "asked for by API user \"ana\"");

        let blocks = cli_json(member, "chain log").await?;
        let before = blocks["genesis"]["createdMs"].as_u64().context("no time")?;
        for (ms, role) in [(before, "voter"), (before + 3_600_000, "worker")] {
            let roles = cli_json(member, &format!("chain verify --at {}", foundation::human::rfc3339(ms))).await?;
            assert_eq!(roles["at"]["members"][0]["role"], role);
        }
        assert_contains(
            &cli(member, "chain verify --at 2020-01-01T00:00:00Z")
                .await?
                .refused(1)?,
            "did not exist",
        );

        // A source would give its author the use of a credential.
        grant(
            &api,
            "ana",
            json!({"apiGroups": ["cofre.engenho.io"], "resources": ["*"], "verbs": ["create"]}),
        )
        .await?;
        let source = json!({
            "apiVersion": "cofre.engenho.io/v1alpha1", "kind": "SecretSource", "metadata": {"name": "a"},
            "spec": {"vault": {"address": "http://127.0.0.1:1", "role": "a"}},
        });
        eventually("the source is refused for its ServiceAccount", READY, async || {
            let refusal = as_ana
                .post(
                    "/apis/cofre.engenho.io/v1alpha1/namespaces/default/secretsources",
                    &source,
                )
                .await?
                .want(403)?
                .text();
            ensure!(refusal.contains("create serviceaccounts/token"), "{refusal}");
            Ok(())
        })
        .await?;
        cluster.members[0].kill().await?;
        assert_contains(&ana("status").await?.refused(1)?, "https://127.0.0.1");
        cluster.finish().await
    });
}

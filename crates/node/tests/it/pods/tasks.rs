//! Failure policies of the long-lived tasks of a member that runs pods, the pod network, DNS and the gateway.
//!
//! The tasks are found in the member's log. Helper processes have no log, so their tasks are not among them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_harness::{MemberProcess, eventually, web};

use super::SOON;
use super::objects::{deployment, service, spec};
use super::world::{HostKind, Parts, World, on_hosts};
use crate::support::READY;
use crate::tasks::{log, require_exit, require_logged, require_restart, restart};

const SITE: &str = "shop.example";

/// Tasks of each subsystem, which the log must show.
const EXPECTED: &[&str] = &[
    "revoada-log",
    "role",
    "leader",
    "gossip",
    "mesh accept loop",
    "mesh connection",
    "API server",
    "API listener",
    "admin socket",
    "metrics listener",
    "controllers",
    "informer cache",
    "image garbage collection",
    "kubelet",
    "kubelet listener",
    "kubelet status manager",
    "kubelet volume manager",
    "kubelet PLEG",
    "kubelet eviction manager",
    "kubelet housekeeping",
    "pod shim watch",
    "CRI server",
    "overlay follower",
    "Service syncer",
    "NetworkPolicy syncer",
    "DNS server",
    "DNS informers",
    "DNS stand-in supervisor",
    "traffic",
];

/// Tasks that an event starts, so that a given start of the member may not have them.
const OCCASIONAL: &[&str] = &["campaign", "seal round"];

/// Returns the policy of each task that the log shows as started. A name with both policies counts as critical.
fn started_tasks(log: &str) -> BTreeMap<String, String> {
    let mut tasks = BTreeMap::new();
    for record in log.split("task started task=\"").skip(1) {
        // The fields are `NAME" policy="POLICY"`.
        let mut fields = record.split('"');
        if let (Some(name), Some(policy)) = (fields.next(), fields.nth(1))
            && (policy == "critical" || !tasks.contains_key(name))
        {
            tasks.insert(name.to_owned(), policy.to_owned());
        }
    }
    tasks
}

pub(crate) async fn until_kubelet_is_ready(member: &MemberProcess) -> Result<()> {
    eventually("the kubelet is ready", SOON, async || {
        let not_ready = Client::new(member.data_dir()).call(&GetStatus).await?.pods_not_ready;
        ensure!(not_ready.is_none(), "{not_ready:?}");
        Ok(())
    })
    .await
}

/// Serves a pod through a Service and an Ingress, under a NetworkPolicy.
pub(crate) async fn start_site(world: &World) -> Result<()> {
    let session = world.session();
    let policy = serde_json::json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "shop"},
        "spec": {"podSelector": {}, "ingress": [{}]},
    });
    let objects = [
        deployment("shop", 1, &spec(&["serve"])),
        service("shop", "ClusterIP"),
        policy,
    ];
    session.apply(&objects).await?;
    session
        .ok(&format!("create ingress shop --class engenho --rule {SITE}/*=shop:80"))
        .await?;
    session.ready("app=shop", 1).await?;
    until_site_is_served(world).await
}

pub(crate) async fn until_site_is_served(world: &World) -> Result<()> {
    let site = SocketAddr::from((world.ground.host("n1")?.address, 80));
    eventually("the site is served, and its name resolves", SOON, async || {
        let found = world.names_from("n1", &["shop.default.svc.cluster.local."])?;
        ensure!(found.first().is_some_and(|answer| answer.result.is_ok()), "{found:?}");
        web::expect(site, SITE, 200).await.map(drop)
    })
    .await
}

/// Restarts the member without a fault, and returns its tasks with their policies.
async fn discover(member: &mut MemberProcess) -> Result<BTreeMap<String, String>> {
    restart(member, None).await?;
    member.ready(READY).await?;
    until_kubelet_is_ready(member).await?;
    eventually("the expected tasks have started", SOON, async || {
        let mut tasks = started_tasks(&log(member)?);
        let missing = Vec::from_iter(EXPECTED.iter().filter(|name| !tasks.contains_key(**name)));
        ensure!(missing.is_empty(), "{missing:?} are not among {tasks:?}");
        tasks.retain(|name, _| !OCCASIONAL.contains(&name.as_str()));
        Ok(tasks)
    })
    .await
}

async fn require_policy(member: &mut MemberProcess, task: &str, policy: &str) -> Result<()> {
    match policy {
        "critical" => require_exit(member, task).await,
        "restarting" => {
            require_restart(member, task).await?;
            until_kubelet_is_ready(member).await
        }
        other => bail!("unknown policy {other:?}"),
    }
}

#[test]
#[ignore = "restarts a member once for each task, which takes minutes; `.ci/extended tasks` runs it"]
fn every_long_lived_task_restarts_or_ends_the_process() {
    // The second member gives the first a mesh connection.
    on_hosts(
        &[HostKind::RunsPods, HostKind::Serves],
        Some(1),
        async |world: &mut World| {
            start_site(world).await?;
            let member = world.cluster.member_mut("n1")?;
            let flags = ["--log-level=warn,foundation=debug", "--metrics=127.0.0.1:7445"];
            member.flags.extend(flags.map(str::to_owned));
            let tasks = discover(member).await?;
            let mut parts = Parts::default();
            for (task, policy) in &tasks {
                let name = format!("{task} ({policy})");
                parts.run(&name, require_policy(member, task, policy)).await;
            }
            parts.end()?;
            discover(member).await?;
            until_site_is_served(world).await.context("after all failures")
        },
    );
}

#[test]
fn kubelet_task_panic_ends_the_member_or_restarts_the_task() {
    on_hosts(&[HostKind::RunsPods], Some(1), async |world: &mut World| {
        let member = world.cluster.member_mut("n1")?;
        require_exit(member, "kubelet status manager").await?;
        require_logged(member, "the task \"kubelet status manager\" panicked")?;
        require_policy(member, "kubelet PLEG", "restarting").await?;
        // Without the PLEG, the kubelet would not see the container's exit.
        let once = super::objects::script("once", "sleep 1", serde_json::json!({}), serde_json::json!({}));
        world.session().succeeds(once).await.map(drop)
    });
}

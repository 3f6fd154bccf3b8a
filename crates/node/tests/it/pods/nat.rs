//! A cluster of one public member with a single open port, and two homes behind masquerading routers.

use anyhow::{Context, ensure};
use engenho_harness::images::ImageBuilder;
use engenho_harness::{Uplink, eventually};
use serde_json::Value;

use super::SOON;
use super::connectivity::{self, EchoPod};
use super::objects::questions;
use super::session::Session;
use super::world::{HostKind, Parts, World, on_sites};
use crate::support::SETTLED;

const IMAGE: &str = "localhost/tests/home:1";

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn cluster_works_across_nat() {
    if std::process::Command::new("nft").arg("--version").output().is_err() {
        eprintln!("skipped: there is no nft to set up NAT");
        return;
    }
    on_sites(
        &[HostKind::Encrypts; 3],
        &Uplink::TWO_HOMES,
        None,
        async |world: &mut World| {
            let pods = connectivity::echo_pods(world).await?;
            until_homes_are(world, "relayed").await?;
            let mut parts = Parts::default();
            parts.run("NAT: pods talk", pods_talk(world, &pods)).await;
            parts.run("NAT: kubelet", kubelet(world, &pods[2])).await;
            parts.run("NAT: image", image(world)).await;
            parts.run("NAT: the only relay stays", relay_stays(world)).await;
            parts.run("NAT: new address", new_address(world, &pods)).await;
            parts.run("NAT: leader killed", leader_killed(world, &pods)).await;
            parts.end()
        },
    );
}

/// Waits until the link from n2 to n3 has this path.
async fn until_homes_are(world: &World, path: &str) -> anyhow::Result<()> {
    let id = world.cluster.status().await?.member("n3").context("no n3")?.id.clone();
    // Hole punching pauses for 40 s after its first attempts.
    eventually(&format!("the link between the homes is {path}"), 2 * SOON, async || {
        let status = world.cluster.members[1].cli(&["status", "-o", "json"]).await?.ok()?;
        let links = serde_json::from_str::<Value>(&status)?["links"].take();
        let mut all = links.as_array().into_iter().flatten();
        ensure!(all.any(|link| link["member"] == id && link["path"] == path), "{links}");
        Ok(())
    })
    .await
}

async fn pods_talk(world: &World, pods: &[EchoPod]) -> anyhow::Result<()> {
    let all = pods
        .iter()
        .flat_map(|pod| questions(&pod.address))
        .chain(questions("echo"));
    let wanted: Vec<_> = all.map(|question| (question, true)).collect();
    // Two of the Service's three endpoints are out of each pod's reach.
    let api = "for n in $(seq 10); do busybox nc -w 2 kubernetes 443 -e busybox true || exit 1; done";
    for pod in pods {
        eventually("the pod reaches the API", SOON, async || {
            world.session().shell(&pod.name, api).await
        })
        .await?;
        world.session().until_asked(&pod.name, &wanted, SOON).await?;
    }
    Ok(())
}

/// Reaches a pod in one home through the API server in the other.
async fn kubelet(world: &World, pod: &EchoPod) -> anyhow::Result<()> {
    let (session, name) = (Session::new(&world.kubectl, &world.cluster.members[1]), &pod.name);
    session.shell(name, "echo from-afar >/proc/1/fd/1").await?;
    session
        .watch(&format!("logs -f {name}"))?
        .until("from-afar", SOON)
        .await?;
    // Webhooks and aggregated APIs take this way too. The query fills several packets.
    let proxied = format!(
        "get --raw /api/v1/namespaces/default/pods/{name}:80/proxy/?q={}",
        "x".repeat(3000)
    );
    eventually("the API server reaches the pod", SOON, async || {
        let reply = session.ok(&proxied).await?;
        ensure!(reply.contains(name), "{reply}");
        Ok(())
    })
    .await
}

async fn image(world: &World) -> anyhow::Result<()> {
    let mut content = vec![0; 1 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    let image = ImageBuilder::new().file("content", 0o644, content).build();
    world.cluster.members[2].import(&image, IMAGE).await?;
    world.cluster.members[1].pull(IMAGE).await?
}

async fn relay_stays(world: &World) -> anyhow::Result<()> {
    const LOSS: &str = "the loss of the relay n1";
    for (member, command) in world.cluster.members.iter().zip([&["leave"][..], &["expel", "n1"]]) {
        eventually("the status warns about the relay", SOON, async || {
            let status = member.cli(&["status"]).await?.ok()?;
            ensure!(status.contains(LOSS), "{status}");
            Ok(())
        })
        .await?;
        let error = member.cli(command).await?.refused(4)?;
        ensure!(error.contains(LOSS), "{error}");
    }
    Ok(())
}

/// n3's router gets another public address, and from then on keeps ports.
async fn new_address(world: &World, pods: &[EchoPod]) -> anyhow::Result<()> {
    world.ground.reconnect_home("n3", Uplink::Nat, 77)?;
    until_homes_are(world, "direct").await?;
    pods_talk(world, pods).await
}

async fn leader_killed(world: &mut World, pods: &[EchoPod]) -> anyhow::Result<()> {
    world.cluster.settled(SETTLED).await?;
    let leader = world.cluster.leader().await?;
    world.cluster.member_mut(&leader)?.kill().await?;
    eventually("the other two accept a write", SOON, async || {
        let session = Session::new(&world.kubectl, world.cluster.running()?);
        session.ok("label --overwrite namespace default leader=new").await
    })
    .await?;
    world.restart_all().await?;
    pods_talk(world, pods).await
}

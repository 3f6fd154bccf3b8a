//! `--reboots`: `engenho reboot --all` under load, with the failed requests and the pauses of PostgreSQL.
//!
//! No member here is its host's installed service, so each is drained, and then restarts only itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::Samples;
use engenho_harness::volumes::{VolumeState, claim, mount_claim, stateful_set};
use engenho_harness::web::{self, Visitors};
use serde_json::{Value, json};

use super::checks;
use super::postgres::{self, Clients, Server};
use super::workload::{self, HOST, collection, deployment, ingress, service};
use super::world::{World, until};
use crate::host_programs::Programs;

const NAMESPACE: &str = "default";
const POD: &str = "/api/v1/namespaces/default/pods/pg-0";
/// The aim for the time between two commits.
const PAUSE_MAX: Duration = Duration::from_secs(5);
const RESTARTED: &str = "restarting only this member";

fn balancer(name: &str, port: u16) -> Value {
    let mut service = service(name);
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["ports"][0]["port"] = port.into();
    service
}

fn database(programs: &Programs) -> Value {
    // As in PostgreSQL's own image, the stop signal is SIGINT. After SIGTERM it would wait for its clients to leave.
    let script = format!("({}) &\ntrap 'kill -INT $!; wait $!' TERM\nwait $!", postgres::SCRIPT);
    let mut spec = programs.pod_spec(&[("postgres", &script)]);
    spec["terminationGracePeriodSeconds"] = 30.into();
    // A best-effort pod would starve on a busy machine.
    spec["containers"][0]["resources"]["requests"]["cpu"] = "100m".into();
    mount_claim(&mut spec, "pg", "/pg");
    stateful_set("pg", &spec)
}

/// Creates a Service or an Ingress, and returns its virtual IP.
async fn expose(world: &World, object: Value) -> anyhow::Result<Ipv4Addr> {
    let collection = collection(NAMESPACE, &object);
    world.create(&collection, &object).await?;
    let path = format!(
        "{collection}/{}",
        object["metadata"]["name"].as_str().unwrap_or_default()
    );
    until(&format!("{path} has a virtual IP"), async || {
        let status = world.get(&path).await?["status"].take();
        let address = status["loadBalancer"]["ingress"][0]["ip"].as_str();
        let address = address.context("none yet")?.parse()?;
        web::holder(&world.api()?, address).await.map(|_| address)
    })
    .await
}

/// Waits until the application has two ready pods, and the database's volume all its copies.
async fn ready(world: &World) -> anyhow::Result<()> {
    until("the workloads are ready", async || {
        let web = world.get("/apis/apps/v1/namespaces/default/deployments/web").await?;
        ensure!(web["status"]["readyReplicas"] == 2, "{}", web["status"]);
        VolumeState::of(&world.api()?, NAMESPACE, "pg")
            .await?
            .healthy()
            .map(drop)
    })
    .await
}

/// Reboots all machines `count` times. Fails after the last if a request has failed, or a pause was too long.
pub(crate) async fn play(world: &mut World, programs: &Programs, count: u32) -> anyhow::Result<()> {
    world.form().await.context("failed to set up the cluster")?;
    let objects = [
        claim("pg", "replicated", "640Mi"),
        database(programs),
        deployment("web", 2, json!({})),
    ];
    workload::create_all(world, NAMESPACE, &objects).await?;
    let server = Server {
        programs: programs.postgres.clone(),
        address: expose(world, balancer("pg", postgres::PORT)).await?,
    };
    let mut sites = Vec::new();
    for (name, object) in [
        ("LoadBalancer", balancer("web", 80)),
        ("Ingress", ingress("web", HOST, ["/".to_owned()])),
    ] {
        let address = SocketAddr::from((expose(world, object).await?, 80));
        until(name, async || web::expect(address, HOST, 200).await).await?;
        sites.push((name, address));
    }
    until("PostgreSQL answers", async || server.query("select 1").await).await?;
    server.initialize().await?;
    let mut clients = Clients::start(std::slice::from_ref(&server));
    let mut pauses = Samples::default();
    let mut requests = 0;
    let mut misses = Vec::new();
    for number in 1..=count {
        ready(world).await?;
        let visitors = Vec::from_iter(sites.iter().map(|(_, address)| Visitors::start(*address, HOST)));
        let started = clients.next_commit().await?;
        Box::pin(reboot(world, number)).await?;
        println!("reboot {number}: done after {:.1?}", started.elapsed());
        clients.next_commit().await?;
        let mut longest = Duration::ZERO;
        for (from, pause) in clients.pauses_since(started).await {
            longest = longest.max(pause);
            if pause > PAUSE_MAX / 10 {
                let from = jiff::Timestamp::now() - from.elapsed();
                println!("  PostgreSQL paused for {pause:.1?} from {from:.3}");
            }
        }
        pauses.add(longest);
        misses.extend((longest >= PAUSE_MAX).then(|| format!("reboot {number}: a pause of {longest:.1?}")));
        for ((name, _), visitors) in sites.iter().zip(visitors) {
            match visitors.stop().await {
                Ok(served) => requests += served,
                Err(error) => misses.push(format!("reboot {number}: at the {name}, {error:#}")),
            }
        }
    }
    clients.stop().await;
    let commits = clients.verify(&server).await?;
    server.amcheck().await?;
    checks::secrets_are_kept(world).await?;
    checks::logs_are_clean(world)?;
    let summary = format!(
        "longest pause of a reboot: median {:.1?}, longest {:.1?}; {commits} commits kept",
        pauses.percentile(50).unwrap_or_default(),
        pauses.max().unwrap_or_default()
    );
    ensure!(misses.is_empty(), "{summary}\n{}", misses.join("\n"));
    println!("{count} reboots, {requests} requests without a failure; {summary}");
    Ok(())
}

/// Runs the command for the `number`th time, and checks that it has moved the database and restarted each member.
async fn reboot(world: &World, number: u32) -> anyhow::Result<()> {
    let before = world.get(POD).await?["metadata"]["uid"].take();
    world.any()?.engenho(&["reboot", "--all", "--yes"]).await?;
    checks::members_live(world)?;
    world.settled().await?;
    ensure!(
        world.get(POD).await?["metadata"]["uid"] != before,
        "PostgreSQL has not moved"
    );
    for machine in &world.machines {
        let restarts = machine.log().matches(RESTARTED).count();
        ensure!(
            restarts == number as usize,
            "{} has restarted {restarts} times",
            machine.name()
        );
    }
    Ok(())
}

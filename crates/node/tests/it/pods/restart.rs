//! What goes on while daemons do not: pods, their logs, Services; and rollouts that nobody notices.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::images::{PROGRAM, SERVER_NEXT};
use engenho_harness::{eventually, eventually_every};
use serde_json::{Value, json};

use super::SOON;
use super::fleet;
use super::objects::{deployment, pod, questions, service, spec};
use super::reach::client;
use super::session::{is_ready, text};
use super::world::World;
use crate::support::{READY, SETTLED};

/// Pods that run while the daemon is killed.
const PODS: usize = 20;
/// How long the daemon is away.
const AWAY: Duration = Duration::from_secs(3);
/// How long there is no control plane at all.
const OUTAGE: Duration = Duration::from_secs(30);

/// Ids of containers and how often they were restarted, by pod.
fn containers(pods: &[Value]) -> anyhow::Result<BTreeMap<String, String>> {
    let of = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        let name = text(pod, "/metadata/name")?.to_owned();
        Ok((name, format!("{} {}", status["containerID"], status["restartCount"])))
    };
    pods.iter().map(of).collect()
}

/// The daemon of a host with many pods is killed: no container restarts, and no line of a log is missing.
pub async fn daemon(world: &mut World) -> anyhow::Result<()> {
    let count = u32::try_from(PODS)?;
    let before = {
        let session = world.session();
        client(&session).await?;
        // Ten lines a second.
        session
            .apply(&[deployment("counters", count, &spec(&["logs", "1000"]))])
            .await?;
        containers(&session.ready("app=counters", PODS).await?)?
    };
    let member = world.cluster.member_mut("n1")?;
    member.kill().await?;
    tokio::time::sleep(AWAY).await;
    member.up()?;
    member.ready(READY).await?;
    let returned = Instant::now();
    let session = world.session();
    eventually("exec works again", SOON, async || session.shell("client", "true").await).await?;
    let took = returned.elapsed();
    eprintln!("exec works {:.1} s after the daemon's return", took.as_secs_f64());

    let after = containers(&session.ready("app=counters", PODS).await?)?;
    ensure!(
        after == before,
        "other containers than before: {after:?}, before: {before:?}"
    );
    for name in after.keys() {
        // Some lines that were written since are there, too.
        let wanted = 10 * AWAY.as_secs() + 20;
        eventually(&format!("the log of {name} goes on"), SOON, async || {
            let lines = whole(&session.ok(&format!("logs {name}")).await?)?;
            ensure!(lines > wanted, "it has {lines} lines");
            Ok(())
        })
        .await?;
    }
    session.ok("delete deployment counters --wait=false").await.map(drop)
}

/// How many numbered lines there are; none may be missing.
fn whole(log: &str) -> anyhow::Result<u64> {
    let mut expected = 0;
    for line in log.lines() {
        expected += 1;
        let number = line.split(' ').nth(1).and_then(|number| number.parse::<u64>().ok());
        ensure!(number == Some(expected), "{line:?} in the place of line {expected}");
    }
    Ok(expected)
}

/// One of the figures that `testserver load` prints.
fn figure(sum: &str, name: &str) -> anyhow::Result<u64> {
    let found = sum
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    found.with_context(|| format!("no {name} in {sum:?}"))
}

/// Pods are replaced one by one under a load of 1,000 requests a second, each with a connection of its own.
pub async fn rollout(world: &World) -> anyhow::Result<()> {
    const RATE: u64 = 1000;
    let session = world.session();
    let mut shop = spec(&["serve", "--drain-ms", "5000"]);
    shop["terminationGracePeriodSeconds"] = json!(15);
    shop["containers"][0]["readinessProbe"] = json!({"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1});
    let mut shop = deployment("shop", 4, &shop);
    shop["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}});
    let mut buyers = pod("buyers", &["serve"]);
    // More ports than the connections that are remembered for a minute.
    let sysctl = json!([{"name": "net.ipv4.ip_local_port_range", "value": "1024 65535"}]);
    buyers["spec"]["securityContext"] = json!({"sysctls": sysctl});
    session.apply(&[service("shop", "ClusterIP"), shop, buyers]).await?;
    session.ready("app=shop", 4).await?;
    session.ready("app=buyers", 1).await?;
    let served = async || {
        session.ask("buyers", &["http://shop:80/".to_owned()]).await?[0]
            .parts()
            .map(|_| ())
    };
    eventually("the shop is open", SOON, served).await?;

    let started = Instant::now();
    let load = session.converse(&format!(
        "exec -i buyers -- {PROGRAM} load http://shop:80/ --rate {RATE}"
    ))?;
    session
        .ok(&format!("set image deployment/shop main={SERVER_NEXT}"))
        .await?;
    session.ok("rollout status deployment/shop --timeout=55s").await?;
    // The last old pods are still going.
    eventually("only new pods are left", SOON, async || {
        let list = session
            .get("/api/v1/namespaces/default/pods?labelSelector=app=shop")
            .await?;
        let pods = list["items"].as_array().map_or(0, Vec::len);
        ensure!(pods == 4, "{pods} pods");
        Ok(())
    })
    .await?;
    let sum = load.finish(SOON).await?;
    let took = started.elapsed();
    eprintln!(
        "a rollout of 4 pods within {:.1} s: {}",
        took.as_secs_f64(),
        sum.trim().replace('\n', ", ")
    );
    ensure!(figure(&sum, "failed")? == 0, "{sum}");
    ensure!(figure(&sum, "answered")? > RATE, "hardly any requests were sent: {sum}");
    ensure!(session.ask("buyers", &["http://shop:80/".to_owned()]).await?[0].parts()?[1] == "two");
    session
        .ok("delete deployment/shop service/shop pod/buyers --wait=false")
        .await
        .map(drop)
}

/// All daemons are killed at once: pods reach each other and Services, also by name, until they are back, and after.
pub async fn control_plane(world: &mut World) -> anyhow::Result<()> {
    let outage =
        std::env::var("ENGENHO_TEST_OUTAGE_S").map_or(Ok(OUTAGE), |text| text.parse().map(Duration::from_secs))?;
    let ships = fleet::ships(world).await?;
    let (before, asked, cluster_ip) = {
        let session = world.session();
        let service = session.get("/api/v1/namespaces/default/services/echo").await?;
        let cluster_ip = text(&service, "/spec/clusterIP")?.to_owned();
        let seconds = (outage.as_secs() + 10).to_string();
        let question = format!("http://{cluster_ip}:80/");
        let mut watcher = pod("watcher", &["load", &question, "--rate", "50", "--seconds", &seconds]);
        watcher["spec"]["restartPolicy"] = json!("Never");
        session.apply(&[watcher]).await?;
        session.ready("app=watcher", 1).await?;
        let mut asked: Vec<String> = ships.iter().flat_map(|ship| questions(&ship.address)).collect();
        asked.extend(questions(&cluster_ip));
        (containers(&session.pods("app=echo").await?)?, asked, cluster_ip)
    };
    world.cluster.kill_all().await?;
    let killed = Instant::now();
    while killed.elapsed() < outage {
        for host in world.ground.hosts() {
            let answers = world.ask_from(Some(&host.name), &asked)?;
            let silent = answers.iter().find(|answer| answer.result.is_err());
            ensure!(
                silent.is_none(),
                "{silent:?} from {} after {:?}",
                host.name,
                killed.elapsed()
            );
            let found = world.names_from(
                &host.name,
                &["echo.default.svc.cluster.local.", "nobody.default.svc.cluster.local."],
            )?;
            let found: Vec<_> = found.into_iter().map(|answer| answer.result).collect();
            ensure!(
                found == [Ok(cluster_ip.clone()), Err("NXDOMAIN".to_owned())],
                "{found:?} on {}",
                host.name
            );
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    world.cluster.restart_all().await?;
    world.cluster.settled(SETTLED).await?;
    let session = world.session();
    eventually_every("the load is over", SOON, Duration::from_millis(500), async || {
        let pod = session.pod("watcher").await?;
        ensure!(pod["status"]["phase"] == "Succeeded", "{}", pod["status"]);
        Ok(())
    })
    .await?;
    let sum = session.ok("logs watcher").await?;
    ensure!(figure(&sum, "failed")? == 0 && figure(&sum, "answered")? > 0, "{sum}");
    eventually(
        "all hosts are ready, with the containers from before",
        SOON,
        async || {
            for host in world.ground.hosts() {
                let node = session.get(&format!("/api/v1/nodes/{}", host.name)).await?;
                ensure!(is_ready(&node), "{} is not ready", host.name);
            }
            let after = containers(&session.pods("app=echo").await?)?;
            ensure!(after == before, "{after:?}, before: {before:?}");
            Ok(())
        },
    )
    .await?;
    session.ok("delete pod watcher").await.map(drop)
}

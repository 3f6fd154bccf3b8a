//! Continuity of pods, logs and Services while members are down, and rolling updates without failed requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_cri::{self as cri, Runtime as _};
use engenho_harness::images::{PROGRAM, SERVER_NEXT};
use engenho_harness::{eventually, eventually_every};
use foundation::paths::Paths;
use serde_json::{Value, json};

use super::SOON;
use super::connectivity;
use super::objects::{deployment, pod, questions, service, spec};
use super::reachability::client;
use super::session::{is_ready, text};
use super::world::World;
use crate::support::{READY, SETTLED, set_config};

/// Number of pods that run while the member is killed.
const PODS: usize = 20;
/// Time that the member stays down.
const AWAY: Duration = Duration::from_secs(3);
/// Duration of the outage of the whole control plane.
const OUTAGE: Duration = Duration::from_secs(30);

/// Returns each pod's container ID and restart count.
fn containers(pods: &[Value]) -> anyhow::Result<BTreeMap<String, String>> {
    let of = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        let name = text(pod, "/metadata/name")?.to_owned();
        Ok((name, format!("{} {}", status["containerID"], status["restartCount"])))
    };
    pods.iter().map(of).collect()
}

/// Runs a command in the pod `client` through the member's CRI socket, with the short ID that crictl prints.
async fn exec_through_cri_socket(world: &World) -> anyhow::Result<()> {
    let socket = Paths::new(world.cluster.member("n1")?.data_dir()).run.join("cri.sock");
    let runtime = cri::Client::new(&socket.to_string_lossy())?;
    let pod = world.session().pod("client").await?;
    let url = text(&pod, "/status/containerStatuses/0/containerID")?;
    let (_, id) = url.split_once("://").context("the container ID has no scheme")?;
    let output = runtime.exec_sync(&id[..13], vec!["hostname".to_owned()], SOON).await?;
    ensure!(output.stdout == "client\n", "{output:?}");
    Ok(())
}

/// Kills the member on a host with many pods. No container restarts, and no log line is lost.
pub(crate) async fn daemon(world: &mut World) -> anyhow::Result<()> {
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
    eprintln!("exec works {:.1} s after the member's restart", took.as_secs_f64());
    exec_through_cri_socket(world).await?;

    let after = containers(&session.ready("app=counters", PODS).await?)?;
    ensure!(
        after == before,
        "other containers than before: {after:?}, before: {before:?}"
    );
    for name in after.keys() {
        // The log also has the lines written during and after the outage.
        let wanted = 10 * AWAY.as_secs() + 20;
        eventually(&format!("the log of {name} continues"), SOON, async || {
            let lines = whole(&session.ok(&format!("logs {name}")).await?)?;
            ensure!(lines > wanted, "the log has {lines} lines");
            Ok(())
        })
        .await?;
    }
    session.ok("delete deployment counters --wait=false").await.map(drop)
}

/// Returns what changes when a Node or an echo pod stops being ready, however briefly.
async fn readiness(world: &World) -> anyhow::Result<String> {
    let since = r#"{.items[*].status.conditions[?(@.type=="Ready")].lastTransitionTime}"#;
    let slices = "endpointslices -l kubernetes.io/service-name=echo";
    let mut seen = String::new();
    for (objects, path) in [
        ("nodes", since),
        ("pods -l app=echo", since),
        (slices, "{.items[*].metadata.generation}"),
    ] {
        let values = world.session().ok(&format!("get {objects} -o jsonpath={path}")).await?;
        ensure!(!values.is_empty(), "no {objects}");
        seen += &format!("{objects}: {values}\n");
    }
    Ok(seen)
}

/// Restarts each member in turn. No Node becomes NotReady, and no pod leaves its Service.
pub(crate) async fn stays_ready(world: &mut World) -> anyhow::Result<()> {
    // On a busy machine, a debug build can take longer to start than the default allows.
    set_config(&world.cluster.members[0], &["node-monitor-grace-period=60s"]).await?;
    world.restart_all().await?;
    connectivity::start(world).await?;
    let before = readiness(world).await?;
    for index in 0..world.cluster.members.len() {
        let member = &mut world.cluster.members[index];
        match index % 2 {
            0 => member.kill().await?,
            _ => drop(member.stop(READY).await?),
        }
        world.restart_all().await?;
    }
    for echo in connectivity::echo_pods(world).await? {
        let exec = async || world.session().shell(&echo.name, "true").await;
        eventually("exec works again", SOON, exec).await?;
    }
    let after = readiness(world).await?;
    ensure!(after == before, "before:\n{before}after:\n{after}");
    Ok(())
}

/// Counts the numbered lines of a log. Fails if one is missing.
fn whole(log: &str) -> anyhow::Result<u64> {
    let mut expected = 0;
    for line in log.lines() {
        expected += 1;
        let number = line.split(' ').nth(1).and_then(|number| number.parse::<u64>().ok());
        ensure!(number == Some(expected), "{line:?} in the place of line {expected}");
    }
    Ok(expected)
}

/// Returns one statistic from the output of `testserver load`.
fn load_stat(sum: &str, name: &str) -> anyhow::Result<u64> {
    let found = sum
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    found.with_context(|| format!("no {name} in {sum:?}"))
}

/// Runs a rolling update under 1,000 requests per second, each on a new connection.
pub(crate) async fn rollout(world: &World) -> anyhow::Result<()> {
    const RATE: u64 = 1000;
    let session = world.session();
    let mut shop = spec(&["serve", "--drain-ms", "5000"]);
    shop["terminationGracePeriodSeconds"] = json!(15);
    shop["containers"][0]["readinessProbe"] = json!({"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1});
    let mut shop = deployment("shop", 4, &shop);
    shop["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}});
    let mut buyers = pod("buyers", &["serve"]);
    // Provide more ephemeral ports than the connections that linger for a minute.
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
    // The last old pods are still terminating.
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
    ensure!(load_stat(&sum, "failed")? == 0, "{sum}");
    ensure!(
        load_stat(&sum, "answered")? > RATE,
        "hardly any requests were sent: {sum}"
    );
    ensure!(session.ask("buyers", &["http://shop:80/".to_owned()]).await?[0].parts()?[1] == "two");
    session
        .ok("delete deployment/shop service/shop pod/buyers --wait=false")
        .await
        .map(drop)
}

/// Kills all members at once. Pod, Service and DNS traffic works during the outage and after it.
pub(crate) async fn control_plane(world: &mut World) -> anyhow::Result<()> {
    let outage =
        std::env::var("ENGENHO_TEST_OUTAGE_S").map_or(Ok(OUTAGE), |text| text.parse().map(Duration::from_secs))?;
    let echo_pods = connectivity::echo_pods(world).await?;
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
        let mut asked: Vec<String> = echo_pods.iter().flat_map(|echo| questions(&echo.address)).collect();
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
    world.restart_all().await?;
    world.cluster.settled(SETTLED).await?;
    let session = world.session();
    eventually_every("the load is over", SOON, Duration::from_millis(500), async || {
        let pod = session.pod("watcher").await?;
        ensure!(pod["status"]["phase"] == "Succeeded", "{}", pod["status"]);
        Ok(())
    })
    .await?;
    let sum = session.ok("logs watcher").await?;
    ensure!(
        load_stat(&sum, "failed")? == 0 && load_stat(&sum, "answered")? > 0,
        "{sum}"
    );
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

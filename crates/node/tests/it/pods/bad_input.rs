//! Broken and abusive pods: their status reports the reason, and the node stays healthy.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_harness::images::{Faults, ImageBuilder, TestRegistry};
use engenho_harness::{NetNamespace, eventually};
use serde_json::{Value, json};

use super::SOON;
use super::clients::ensure_healthy;
use super::objects::pod;
use super::reachability::client;
use super::session::{Session, text};
use super::world::World;

/// Maximum size of a pod's logs: five rotated files of 10 MiB, and the current one.
const LOGS_BYTES_MAX: u64 = 70 << 20;

/// A pod, and the strings that its status or Events must contain.
struct Case {
    pod: Value,
    reasons: &'static [&'static str],
}

fn case(mut pod: Value, change: impl FnOnce(&mut Value), reasons: &'static [&'static str]) -> Case {
    change(&mut pod["spec"]);
    Case { pod, reasons }
}

pub(crate) async fn all(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    client(&session).await?;
    let registry = Registry::start(&world.ground.host("n1")?.netns)?;
    let cases = cases(&registry);
    let pods: Vec<Value> = cases.iter().map(|case| case.pod.clone()).collect();
    session.apply(&pods).await?;
    let mut wrong = Vec::new();
    for case in &cases {
        let name = case.pod["metadata"]["name"].as_str().unwrap_or_default();
        if let Err(error) = explained(&session, name, case.reasons).await {
            wrong.push(format!("{error:#}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure_healthy(&session, "n1")
        .await
        .context("with pods that cannot run")?;
    session.ok("delete pods -l app!=client --wait=false").await?;
    stubborn(world, &session).await.context("a pod that ignores SIGTERM")?;
    many_logs(world, &session).await.context("many logs")?;
    forks(world, &session).await.context("a fork bomb")?;
    ensure_healthy(&session, "n1").await
}

fn cases(registry: &Registry) -> Vec<Case> {
    let image = |image: &str| {
        let image = image.to_owned();
        move |spec: &mut Value| spec["containers"][0]["image"] = json!(image)
    };
    let mount = |volume: Value| {
        move |spec: &mut Value| {
            spec["volumes"] = json!([volume]);
            spec["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        }
    };
    let once = |spec: &mut Value| spec["restartPolicy"] = json!("Never");
    let limited = |spec: &mut Value| {
        once(spec);
        spec["containers"][0]["resources"] = json!({"limits": {"memory": "32Mi"}});
    };
    let port = |spec: &mut Value| {
        spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8099}]);
    };
    // The same hostPort, which is already in use.
    let taken = |spec: &mut Value| {
        port(spec);
        spec["nodeSelector"] = json!({"kubernetes.io/hostname": "n1"});
    };
    let on_host = |spec: &mut Value| {
        spec["hostNetwork"] = json!(true);
        spec["nodeSelector"] = json!({"kubernetes.io/hostname": "n1"});
        spec["containers"][0]["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
        once(spec);
    };
    let command = |spec: &mut Value| spec["containers"][0]["command"] = json!(["/nothing"]);
    vec![
        case(
            pod("no-image", &[]),
            image("127.0.0.1:1/nobody/has:this"),
            &["ImagePull", "127.0.0.1:1/nobody/has:this"],
        ),
        case(
            pod("unknown-image", &[]),
            image(&registry.unknown),
            &["ImagePull", "not found"],
        ),
        case(
            pod("forged-image", &[]),
            image(&registry.forged),
            &["ImagePull", "digest mismatch"],
        ),
        case(
            pod("foreign-image", &[]),
            image(&registry.foreign),
            &["ImagePull", "s390x"],
        ),
        case(pod("no-command", &[]), command, &["/nothing", "no such file"]),
        case(
            pod("no-folder", &[]),
            mount(json!({"name": "v", "hostPath": {"path": "/nobody/made/this", "type": "Directory"}})),
            &["FailedMount", "/nobody/made/this"],
        ),
        case(
            pod("no-config", &[]),
            mount(json!({"name": "v", "configMap": {"name": "nobody-made-this"}})),
            &["FailedMount", "nobody-made-this"],
        ),
        case(pod("has-port", &["serve"]), taken, &["Running"]),
        case(pod("wants-port", &["serve"]), taken, &["Unschedulable", "free ports"]),
        case(
            pod("port-of-host", &["serve", "--http", "6444"]),
            on_host,
            &["Failed", "in use"],
        ),
        case(pod("ends", &["exit", "3"]), once, &["Failed", "\"exitCode\":3"]),
        case(pod("eats", &["memory", "64"]), limited, &["OOMKilled", "137"]),
        case(
            pod("crashes", &["exit", "1"]),
            |_| {},
            &["CrashLoopBackOff", "back-off"],
        ),
    ]
}

/// Waits until a pod's status or Events contain all of `reasons`.
async fn explained(session: &Session<'_>, name: &str, reasons: &[&str]) -> anyhow::Result<()> {
    eventually(&format!("{name} reports {reasons:?}"), SOON, async || {
        let pod = session.pod(name).await?;
        let events = format!("/api/v1/namespaces/default/events?fieldSelector=involvedObject.name={name}");
        let events = session.get(&events).await?;
        let events = events["items"].as_array().into_iter().flatten();
        let mut told = pod["status"].to_string();
        for event in events {
            told.push_str(&format!("\n{} {}", event["reason"], event["message"]));
        }
        match reasons.iter().find(|reason| !told.contains(**reason)) {
            None => Ok(()),
            Some(reason) => bail!("no {reason:?} in {told}"),
        }
    })
    .await
}

/// A pod that ignores SIGTERM is killed after its own grace period: one with a longer period outlasts it.
async fn stubborn(world: &World, session: &Session<'_>) -> anyhow::Result<()> {
    let mut patient = pod("patient", &["stubborn"]);
    patient["spec"]["terminationGracePeriodSeconds"] = json!(3600);
    session.apply(&[pod("stubborn", &["stubborn"]), patient]).await?;
    session.ready("app=patient", 1).await?;
    session.ready("app=stubborn", 1).await?;
    let running = session.pod("stubborn").await?;
    let id = text(&running, "/status/containerStatuses/0/containerID")?;
    let (_, id) = id.split_once("://").context("the container ID has no scheme")?;
    session.ok("delete pod patient --wait=false").await?;
    let started = Instant::now();
    session.ok("delete pod stubborn").await?;
    let took = started.elapsed();
    // A slow machine cannot break a lower bound. `cargo xtask bench deadlines` has the upper one.
    ensure!(took >= Duration::from_secs(2), "deletion took {took:?}");
    let log = std::fs::read_to_string(world.cluster.member("n1")?.log())?;
    let killing = log
        .lines()
        .find(|line| line.contains("Killing container") && line.contains(id));
    ensure!(
        killing.is_some_and(|line| line.contains("grace_period=2s")),
        "{killing:?}"
    );
    let patient = session.pod("patient").await?;
    let state = &patient["status"]["containerStatuses"][0]["state"];
    ensure!(
        state["running"].is_object(),
        "the pod with the longer grace period is {state}"
    );
    session.ok("delete pod patient --grace-period=1").await.map(drop)
}

/// A pod logs 10 MB/s for ten seconds. The latest lines are readable, and rotation bounds the disk usage.
async fn many_logs(world: &World, session: &Session<'_>) -> anyhow::Result<()> {
    const LINES: u64 = 1_000_000;
    let mut writer = pod("talks", &["logs", "10000000", "--lines", &LINES.to_string()]);
    writer["spec"]["restartPolicy"] = json!("Never");
    session.apply(&[writer]).await?;
    let logs = world.ground.host("n1")?.data_dir.join("log/pods");
    let mut most = 0;
    eventually("all is written", SOON, async || {
        most = most.max(size_below(&logs));
        let pod = session.pod("talks").await?;
        ensure!(pod["status"]["phase"] == "Succeeded", "{}", pod["status"]);
        Ok(())
    })
    .await?;
    ensure!(most < LOGS_BYTES_MAX, "the logs took {} MiB", most >> 20);
    let tail = session.ok("logs --tail=1 talks").await?;
    ensure!(tail.starts_with(&format!("line {LINES} ")), "{tail}");
    session.ok("delete pod talks --wait=false").await.map(drop)
}

fn size_below(folder: &std::path::Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => size_below(&entry.path()),
        Ok(data) => data.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

/// A fork bomb hits the pod's PID limit, and other pods keep working.
async fn forks(world: &World, session: &Session<'_>) -> anyhow::Result<()> {
    // Check the PID limit of an existing pod first, because the fork bomb is unsafe without one.
    let uid = session.pod("client").await?["metadata"]["uid"]
        .as_str()
        .context("no uid")?
        .to_owned();
    let groups = world.ground.host("n1")?.cgroups();
    let limits = groups.iter().filter_map(|group| limit_of(group, &format!("pod{uid}")));
    let limit = limits.into_iter().next().context("the pod has no limit of processes")?;
    ensure!(
        limit.trim() != "max",
        "pods have no PID limit, so a fork bomb would take the node down"
    );

    let mut bomb = pod("forks", &["forks"]);
    bomb["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
    session.apply(&[bomb]).await?;
    eventually("the pod hits its PID limit", SOON, async || {
        let told = session.run("logs forks --tail=1").await?;
        let pod = session.pod("forks").await?["status"].to_string();
        ensure!(told.stdout.contains("no further process"), "{pod}");
        Ok(())
    })
    .await?;
    ensure_healthy(session, "n1").await?;
    // kubectl returns once the kubelet has confirmed the termination. `cargo xtask bench deadlines` measures the time.
    session.ok("delete pod forks").await?;
    Ok(())
}

/// Returns `pids.max` of the descendant cgroup with this name.
fn limit_of(group: &std::path::Path, name: &str) -> Option<String> {
    let below = std::fs::read_dir(group)
        .ok()?
        .flatten()
        .filter(|entry| entry.path().is_dir());
    below.into_iter().find_map(|entry| match entry.file_name() == name {
        true => std::fs::read_to_string(entry.path().join("pids.max")).ok(),
        false => limit_of(&entry.path(), name),
    })
}

/// A plain HTTP registry on a host's loopback interface. Stops when dropped.
struct Registry {
    unknown: String,
    forged: String,
    foreign: String,
    _stop: mpsc::Sender<()>,
}

impl Registry {
    fn start(space: &NetNamespace) -> anyhow::Result<Self> {
        let (space, (told, names), (stop, stopped)) = (space.clone(), mpsc::channel(), mpsc::channel::<()>());
        thread::spawn(move || {
            let serve = || -> anyhow::Result<()> {
                space.enter()?;
                let runtime = tokio::runtime::Builder::new_multi_thread()
                    .worker_threads(1)
                    .enable_all()
                    .build()?;
                let (good, bad) =
                    runtime.block_on(async { tokio::try_join!(TestRegistry::start(), TestRegistry::start()) })?;
                let image = ImageBuilder::new().file("a", 0o644, "a").build();
                let foreign = ImageBuilder::new().file("a", 0o644, "a").architecture("s390x").build();
                bad.fail(Faults {
                    lies: true,
                    ..Faults::default()
                });
                let _ = told.send([
                    format!("{}/tests/unknown:1", good.address),
                    bad.push("tests/forged:1", &image),
                    good.push("tests/foreign:1", &foreign),
                ]);
                // Blocks until the sender is dropped.
                let _ = stopped.recv();
                Ok(())
            };
            if let Err(error) = serve() {
                eprintln!("no registry: {error:#}");
            }
        });
        let [unknown, forged, foreign] = names.recv().context("the registry does not start")?;
        Ok(Self {
            unknown,
            forged,
            foreign,
            _stop: stop,
        })
    }
}

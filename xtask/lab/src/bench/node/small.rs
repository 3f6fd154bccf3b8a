//! Small machine benchmark: a voter, its gateway and 20 pods under one memory limit, through a failover and an upgrade.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_harness::web::{self, Visitors};
use engenho_harness::{ClusterBuilder, cpu_time, eventually_every, run};
use rustix::fs::{Advice, fadvise};
use serde_json::json;
use tokio::time::sleep;

use super::{NAMESPACE, Testbed, pods};
use crate::bench::SmallArgs;
use crate::bench::api::progress;
use crate::bench::report::Row;

const PODS: usize = 20;
const SITE: &str = "small.example";
const DEADLINE: Duration = Duration::from_secs(120);
const UPGRADE_DEADLINE: Duration = Duration::from_secs(900);
const IDLE_KB_PER_MINUTE_MAX: f64 = 20.0;

/// The memory cgroup of the first host. The member creates those of its pods and shims below it.
struct Cgroup {
    dir: PathBuf,
    is_v2: bool,
}

impl Cgroup {
    /// Creates the cgroup, without swap. Returns the `cgroup.procs` file for the member.
    fn create(&self, bytes: u64) -> Result<PathBuf> {
        fs::create_dir_all(self.dir.join("member"))?;
        let (limit, swap) = match self.is_v2 {
            true => ("memory.max", "memory.swap.max"),
            false => ("memory.limit_in_bytes", "memory.swappiness"),
        };
        fs::write(self.dir.join(limit), bytes.to_string())?;
        if self.dir.join(swap).exists() {
            fs::write(self.dir.join(swap), "0")?;
        }
        Ok(self.dir.join("member/cgroup.procs"))
    }

    fn stat(&self, v1: &str, v2: &str) -> Result<f64> {
        counter(&self.dir.join("memory.stat"), if self.is_v2 { v2 } else { v1 })
    }

    fn oom_kills(&self) -> Result<f64> {
        match self.is_v2 {
            true => counter(&self.dir.join("memory.events"), "oom_kill"),
            false => oom_kills_v1(&self.dir),
        }
    }
}

/// Sums over the descendants, because cgroup v1 counts a kill only in the victim's own cgroup.
fn oom_kills_v1(dir: &Path) -> Result<f64> {
    let below = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let below = below.filter(|path| path.is_dir()).map(|path| oom_kills_v1(&path));
    below
        .chain([counter(&dir.join("memory.oom_control"), "oom_kill")])
        .sum()
}

fn counter(file: &Path, name: &str) -> Result<f64> {
    let text = fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value
        .with_context(|| format!("{} has no {name}", file.display()))?
        .parse()?)
}

/// Runs the benchmark. One failed request through the gateway is an error.
pub(crate) async fn measure(testbed: &mut Testbed, args: &SmallArgs, rows: &mut Vec<Row>) -> Result<()> {
    let mut dirs = testbed.ground.hosts()[0].cgroups().into_iter();
    let dir = dirs
        .find(|dir| dir.join("memory.stat").exists())
        .context("the host has no memory cgroup")?;
    let is_v2 = dir.join("memory.max").exists();
    let cgroup = Cgroup { dir, is_v2 };
    let ended = endure(testbed, &cgroup, args, rows).await;
    let kills = cgroup.oom_kills();
    ended.with_context(|| format!("failed after {} OOM kills", kills.as_ref().unwrap_or(&0.0)))?;
    rows.push(Row::single("OOM kills", kills?, "processes", Some(0.0)));
    Ok(())
}

async fn endure(testbed: &mut Testbed, cgroup: &Cgroup, args: &SmallArgs, rows: &mut Vec<Row>) -> Result<()> {
    let quarter = Duration::from_secs(args.seconds) / 4;
    progress(&format!("rebooting the host with {} MB", args.memory_mb));
    let binary = reboot(testbed, cgroup, args.memory_mb * 1_000_000).await?;
    let site = deploy(testbed).await?;
    join_voters(testbed).await?;
    let visitors = Visitors::start(site, SITE);
    sleep(quarter).await;

    let leader = testbed.cluster.leader().await?;
    progress(&format!("killing the leader {leader}"));
    testbed.cluster.member_mut(&leader)?.kill().await?;
    testbed.cluster.leader().await?;
    match leader == testbed.member().name {
        true => start_first(testbed, &binary).await?,
        false => {
            let member = testbed.cluster.member_mut(&leader)?;
            member.up()?;
            member.ready(DEADLINE).await?;
        }
    }
    testbed.cluster.settled(DEADLINE).await?;
    sleep(quarter).await;

    progress("upgrading");
    upgrade(testbed, &binary).await?;
    sleep(quarter).await;
    let requests = visitors.stop().await? as f64;
    rows.push(Row::single("served by the gateway", requests, "requests", None));

    progress("watching the idle host");
    rows.extend(idle(testbed, cgroup, quarter).await?);
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    let pods = testbed.api()?.get(&path).await?.want(200)?.json()?;
    let containers = (0..PODS).map(|at| &pods["items"][at]["status"]["containerStatuses"][0]);
    let disturbed = containers.filter(|status| status["restartCount"] != 0 || status["ready"] != true);
    rows.push(Row::single(
        "restarted or not ready",
        disturbed.count() as f64,
        "pods",
        Some(0.0),
    ));
    Ok(())
}

/// Copies the binary, and drops the copy from the page cache. Its pages are then charged to the cgroup that runs it.
fn copy_binary(testbed: &Testbed, name: &str) -> Result<PathBuf> {
    let path = testbed.cluster.root().join(format!("{name}.engenho"));
    fs::copy(&testbed.member().binary, &path)?;
    let file = File::open(&path)?;
    file.sync_all()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(path)
}

/// Starts the first host again, with all its processes in the cgroup. Returns the path of its binary.
async fn reboot(testbed: &mut Testbed, cgroup: &Cgroup, bytes: u64) -> Result<PathBuf> {
    testbed.cluster.stop_all(DEADLINE).await?;
    let host = &testbed.ground.hosts()[0];
    testbed.ground.power_off(host)?;
    testbed.ground.power_on(host)?;
    let (procs, enter) = (cgroup.create(bytes)?, r#"echo $$ >"$0" && exec "$@""#);
    testbed.cluster.members[0].wrapper = vec!["sh".into(), "-c".into(), enter.into(), procs.into()];
    let binary = copy_binary(testbed, "n1")?;
    start_first(testbed, &binary).await?;
    testbed.ready("n1").await?;
    Ok(binary)
}

/// Starts the first member from `binary`. Commands keep using the original, or they would be charged for its pages.
async fn start_first(testbed: &mut Testbed, binary: &Path) -> Result<()> {
    let member = &mut testbed.cluster.members[0];
    let original = std::mem::replace(&mut member.binary, binary.to_owned());
    member.up()?;
    member.binary = original;
    member.ready(DEADLINE).await.map(drop)
}

/// Starts the pods behind an Ingress, and returns the gateway's address.
async fn deploy(testbed: &Testbed) -> Result<SocketAddr> {
    progress(&format!("starting {PODS} pods"));
    let api = testbed.api()?;
    for name in (0..PODS).map(|number| format!("small-{number}")) {
        pods::start(&api, &name, pods::pod(&name)).await?;
    }
    let service = json!({"selector": {"app": "server"}, "ports": [{"port": 80}]});
    let backend = json!({"service": {"name": "site", "port": {"number": 80}}});
    let rule = json!({"host": SITE, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let ingress = json!({"ingressClassName": "engenho", "rules": [rule]});
    for (group, resource, spec) in [
        ("api", "services", service),
        ("apis/networking.k8s.io", "ingresses", ingress),
    ] {
        let path = format!("/{group}/v1/namespaces/{NAMESPACE}/{resource}");
        let object = json!({"metadata": {"name": "site"}, "spec": spec});
        api.post(&path, &object).await?.want(201)?;
    }
    let site = SocketAddr::from((testbed.ground.hosts()[0].address, 80));
    let served = async || web::expect(site, SITE, 200).await;
    eventually_every("the site is served", DEADLINE, Duration::from_secs(1), served).await?;
    Ok(site)
}

/// Adds two voters without pods or a memory limit.
async fn join_voters(testbed: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let mut member = testbed.cluster.next_member();
        member.binary = copy_binary(testbed, &member.name)?;
        testbed.cluster.members.push(member);
    }
    ClusterBuilder::on(&testbed.ground)
        .start(&mut testbed.cluster.members)
        .await?;
    testbed.cluster.settled(DEADLINE).await.map(drop)
}

/// Rolls out a binary that is one byte longer. It starts at another member, so that the first one has to download it.
async fn upgrade(testbed: &Testbed, installed: &Path) -> Result<()> {
    let new = copy_binary(testbed, "new")?;
    File::options().append(true).open(&new)?.write_all(&[0])?;
    let command = testbed.cluster.members[1].command(&["upgrade", &new.to_string_lossy(), "--yes"]);
    run(command, UPGRADE_DEADLINE).await?.ok()?;
    ensure!(
        installed.metadata()?.len() == new.metadata()?.len(),
        "n1 still has the old binary"
    );
    testbed.cluster.settled(DEADLINE).await.map(drop)
}

/// Measures the member together with its helpers and shims.
async fn idle(testbed: &Testbed, cgroup: &Cgroup, time: Duration) -> Result<Vec<Row>> {
    let processes = testbed.ground.hosts()[0].processes();
    let totals = || -> Result<[f64; 3]> {
        let (mut cpu_s, mut written) = (0.0, 0.0);
        for pid in &processes {
            cpu_s += cpu_time(*pid)?.as_secs_f64();
            written += counter(Path::new(&format!("/proc/{pid}/io")), "write_bytes:")?;
        }
        Ok([cpu_s, written, cgroup.stat("total_pgmajfault", "pgmajfault")?])
    };
    let before = totals()?;
    sleep(time).await;
    let after = totals()?;
    let [cpu, written, faults] = std::array::from_fn(|at| (after[at] - before[at]) / time.as_secs_f64());
    let memory = |what, bytes: f64| Row::single(what, bytes / 1e6, "MB", None);
    Ok(vec![
        Row::single("idle CPU, of one core", cpu * 100.0, "%", None),
        Row::single(
            "idle disk writes",
            written * 60.0 / 1e3,
            "kB/min",
            Some(IDLE_KB_PER_MINUTE_MAX),
        ),
        Row::single("idle major page faults", faults, "1/s", None),
        memory("member RSS", testbed.member().rss_bytes()? as f64),
        memory("anonymous memory of the host", cgroup.stat("total_rss", "anon")?),
        memory(
            "mapped files of the host",
            cgroup.stat("total_mapped_file", "file_mapped")?,
        ),
    ])
}

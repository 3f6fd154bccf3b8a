//! Image distribution benchmark: many hosts pull one image concurrently over slow links. The source is a member,
//! docker-registry with peer-to-peer sharing, or docker-registry alone.
//!
//! The first host has the source. Times are measured until every host has unpacked the image.

use std::net::UdpSocket;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::ValueEnum;
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::images::TestImage;
use engenho_harness::{Cluster, ClusterBuilder, Host, MemberProcess, NetnsTestbed, Samples};

use super::api::progress;
use super::report::{Report, Row};

const READY: Duration = Duration::from_secs(120);
const REGISTRY_PORT: u16 = 5000;
/// Probe interval, equal to the leader's heartbeat interval.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Number of probes before the pulls start. With fewer, the 99th percentile would be close to the maximum.
const IDLE_PROBES: usize = 300;

/// Arguments of `bench content`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only these benchmarks
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "member,through,registry,faults"
    )]
    only: Vec<Part>,
    /// Image size in MiB
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(16..=4096))]
    mib: u32,
    /// Number of members that pull the image
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(6..=30))]
    members: u8,
    /// Bandwidth of each link in each direction, in Mbit/s
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    mbit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// One member has imported the image; no registry
    Member,
    /// A registry has the image, and members share it
    Through,
    /// A registry has the image, and sharing is off
    Registry,
    /// Like `member`, while two members are killed and one joins
    Faults,
}

/// Runs the selected benchmarks on hosts in new network namespaces.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot run the image benchmark on this machine: {reason}");
    }
    let image = TestImage::noise((args.mib as usize) << 20, 0);
    let (mut rows, mut times) = (Vec::new(), Vec::new());
    for part in &args.only {
        let seconds = distribute(binary, args, *part, &image, &mut rows).await?;
        progress(&format!("{part:?}: {seconds:.1} s"));
        times.push((*part, seconds));
    }
    if let Some((_, alone)) = times.iter().find(|(part, _)| *part == Part::Registry) {
        let others = times.iter().filter(|(part, _)| *part != Part::Registry);
        rows.extend(others.map(|(part, seconds)| {
            Row::single(
                &format!("{part:?}: speedup over registry only"),
                alone / seconds,
                "x",
                None,
            )
        }));
    }
    Ok(Report::new(rows))
}

/// Distributes the image once and appends the results to `rows`. Returns the duration in seconds.
async fn distribute(
    binary: &Path,
    args: &Args,
    part: Part,
    image: &TestImage,
    rows: &mut Vec<Row>,
) -> anyhow::Result<f64> {
    let mut cluster = Cluster::empty(binary)?;
    let ground = NetnsTestbed::new(args.members + 2, cluster.root())?;
    let origin = &ground.hosts()[0];
    let (name, bytes) = (
        format!("{}:{REGISTRY_PORT}/noise:1", origin.address),
        image.largest().1.len() as f64,
    );
    let settings = cluster.root().join("registries.yaml").display().to_string();
    std::fs::write(&settings, "'*': {plainHttp: true}")?;
    // Twice the image leaves no room for a second copy, which would give one member a head start.
    let quota = format!("{}Mi", 2 * (image.largest().1.len() >> 20) + 1);
    let mut flags = vec!["--registries", &settings, "--image-quota", &quota];
    if part == Part::Registry {
        flags.extend(["--content", "off"]);
    }
    let registry = matches!(part, Part::Through | Part::Registry)
        .then(|| registry(origin, cluster.root(), image))
        .transpose()?;
    let builder = ClusterBuilder::on(&ground).flags(&flags);
    builder
        .clone()
        .grow(&mut cluster, usize::from(args.members) + 1)
        .await?;
    if registry.is_none() {
        cluster.members[0].import(image, &name).await?;
    }
    cluster.settled(READY).await?;
    for host in ground.hosts() {
        ground.limit(&host.name, Some(args.mbit * 1000))?;
    }
    rustix::fs::sync();
    let (probe, mut idle, mut busy) = (
        Probe::new(origin, &ground.hosts()[1])?,
        Samples::default(),
        Samples::default(),
    );
    let (mut kv, mut idle_beats, mut busy_beats) = (
        pb::kv_client::KvClient::new(cluster.members[0].etcd()?),
        Samples::default(),
        Samples::default(),
    );
    // The source is the leader, and serves a linearizable read after a majority has acknowledged a heartbeat.
    let mut heartbeat = async || {
        let started = Instant::now();
        let _ = kv
            .range(pb::RangeRequest {
                key: "none".into(),
                ..Default::default()
            })
            .await?;
        anyhow::Ok(started.elapsed())
    };
    heartbeat().await?;
    while idle.count() < IDLE_PROBES {
        idle.add(probe.round_trip().await?);
        idle_beats.add(heartbeat().await?);
    }
    let before: Vec<u64> = cluster
        .members
        .iter()
        .map(MemberProcess::rss_bytes)
        .collect::<anyhow::Result<_>>()?;
    let (started, sent, mut growth) = (Instant::now(), sent_bytes(&cluster.members[0])?, 0);
    let ticks_before = CpuTicks::now()?;
    let mut pulls: Vec<_> = cluster.members[1..].iter().map(|member| member.pull(&name)).collect();
    if part == Part::Faults {
        cluster.members[1].wait_for_peer_bytes(&name, bytes as u64 / 4).await?;
        // Kill two non-voters. Losing two of three voters would block the join.
        let status = cluster.members[0].cli(&["status"]).await?.ok()?;
        let votes = |name: &str| {
            status
                .lines()
                .any(|line| line.split(' ').next() == Some(name) && line.contains("voter"))
        };
        let victims: Vec<usize> = (1..cluster.members.len() - 1)
            .rev()
            .filter(|at| !votes(&cluster.members[*at].name))
            .take(2)
            .collect();
        for victim in victims {
            pulls.remove(victim - 1);
            cluster.members[victim].kill().await?;
        }
        builder.grow(&mut cluster, 1).await?;
        let newcomer = cluster.members.last().context("no members")?;
        newcomer.wait_for_peer_bytes(&name, 0).await?;
        pulls.push(newcomer.pull(&name));
    }
    let (layer, mut arrived) = (
        format!("images/blobs/sha256/{}", image.largest().0.hex()),
        Duration::ZERO,
    );
    while !pulls.iter().all(|pull| pull.is_finished()) {
        busy.add(probe.round_trip().await?);
        busy_beats.add(heartbeat().await?);
        if cluster.members[1..]
            .iter()
            .any(|member| member.is_running() && !member.data_dir().join(&layer).exists())
        {
            arrived = started.elapsed();
        }
        for (member, before) in cluster.members.iter().zip(&before) {
            growth = growth.max(member.rss_bytes().unwrap_or(0).saturating_sub(*before));
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    let (busy_percent, stolen_percent) = CpuTicks::now()?.percent_since(&ticks_before);
    for pull in pulls {
        pull.await??;
    }
    let p99_ms = |samples: &Samples| samples.percentile(99).unwrap_or_default().as_secs_f64() * 1e3;
    let one_copy_s = bytes * 8.0 / f64::from(args.mbit) / 1e6;
    let results = [
        (
            "time to verify / one transfer",
            arrived.as_secs_f64() / one_copy_s,
            "x",
            2.0,
        ),
        ("time to unpack / one transfer", seconds / one_copy_s, "x", 2.0),
        (
            "data sent by the source",
            (sent_bytes(&cluster.members[0])? - sent) as f64 / bytes,
            "copies",
            1.5,
        ),
        ("peak RSS above idle", growth as f64 / 1e6, "MB", 64.0),
        (
            "heartbeat round p99, during pulls",
            p99_ms(&busy_beats),
            "ms",
            (p99_ms(&idle_beats) * 300.0).round() / 100.0,
        ),
    ];
    let has_targets = matches!(part, Part::Member | Part::Through);
    rows.extend(results.map(|(what, value, unit, bound)| {
        Row::single(&format!("{part:?}: {what}"), value, unit, has_targets.then_some(bound))
    }));
    let median_ms = |samples: &Samples| samples.percentile(50).unwrap_or_default().as_secs_f64() * 1e3;
    let circumstances = [
        ("heartbeat round p99, idle", p99_ms(&idle_beats), "ms"),
        ("heartbeat round p50, idle", median_ms(&idle_beats), "ms"),
        ("heartbeat round p50, during pulls", median_ms(&busy_beats), "ms"),
        ("UDP round trip p99, idle", p99_ms(&idle), "ms"),
        ("UDP round trip p99, during pulls", p99_ms(&busy), "ms"),
        ("CPU utilization", busy_percent, "%"),
        ("CPU steal time", stolen_percent, "%"),
    ];
    rows.extend(circumstances.map(|(what, value, unit)| Row::single(&format!("{part:?}: {what}"), value, unit, None)));
    drop(registry);
    cluster.kill_all().await?;
    ground.remove()?;
    cluster.finish().await?;
    Ok(seconds)
}

/// CPU time of all cores since boot; see proc_stat(5).
struct CpuTicks {
    busy: f64,
    idle: f64,
    stolen: f64,
}

impl CpuTicks {
    fn now() -> anyhow::Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        let ticks: Vec<f64> = stat
            .split_whitespace()
            .skip(1)
            .map_while(|word| word.parse().ok())
            .collect();
        let [user, nice, system, idle, iowait, irq, softirq, stolen, ..] = ticks[..] else {
            bail!("/proc/stat has too few fields");
        };
        Ok(Self {
            busy: user + nice + system + irq + softirq,
            idle: idle + iowait,
            stolen,
        })
    }

    /// Returns the percentages of busy and steal time since `before`.
    fn percent_since(&self, before: &Self) -> (f64, f64) {
        let (busy, stolen) = (self.busy - before.busy, self.stolen - before.stolen);
        let all = busy + stolen + self.idle - before.idle;
        (100.0 * busy / all, 100.0 * stolen / all)
    }
}

/// Returns the bytes sent on the network interface of a member's host.
fn sent_bytes(member: &MemberProcess) -> anyhow::Result<u64> {
    let devices = std::fs::read_to_string(format!(
        "/proc/{}/net/dev",
        member.pid().context("the member is not running")?
    ))?;
    let counters = devices
        .lines()
        .find_map(|line| line.trim().strip_prefix("eth0:"))
        .context("no eth0")?;
    Ok(counters
        .split_whitespace()
        .nth(8)
        .context("no transmit byte count for eth0")?
        .parse()?)
}

/// UDP probe between two hosts. Its datagrams share the queues of the Raft heartbeats.
struct Probe([tokio::net::UdpSocket; 2]);

impl Probe {
    fn new(one: &Host, other: &Host) -> anyhow::Result<Self> {
        let bind = |host: &Host| {
            let socket = host.netns.run(|| Ok(UdpSocket::bind((host.address, 0))?))?;
            socket.set_nonblocking(true)?;
            anyhow::Ok(tokio::net::UdpSocket::from_std(socket)?)
        };
        Ok(Self([bind(one)?, bind(other)?]))
    }

    /// Waits one probe interval and measures a round trip. A lost datagram counts as one second.
    async fn round_trip(&self) -> anyhow::Result<Duration> {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let (started, [one, other]) = (Instant::now(), &self.0);
        for (from, to) in [(one, other), (other, one)] {
            while to.try_recv_from(&mut [0; 64]).is_ok() {}
            from.send_to(&[0; 64], to.local_addr()?).await?;
            let _ = tokio::time::timeout(Duration::from_secs(1), to.recv_from(&mut [0; 64])).await;
        }
        Ok(started.elapsed())
    }
}

/// Starts docker-registry on `host`, with the image written to its storage as `noise:1`.
fn registry(host: &Host, root: &Path, image: &TestImage) -> anyhow::Result<tokio::process::Child> {
    let write = |folder: String, name: &str, content: &[u8]| {
        let folder = root.join("docker/registry/v2").join(folder);
        std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(folder.join(name), content))
    };
    for (digest, content) in &image.blobs {
        let hex = digest.hex();
        write(format!("blobs/sha256/{}/{hex}", &hex[..2]), "data", content)?;
        let kind = if *digest == image.manifest {
            "_manifests/revisions"
        } else {
            "_layers"
        };
        write(
            format!("repositories/noise/{kind}/sha256/{hex}"),
            "link",
            digest.to_string().as_bytes(),
        )?;
    }
    write(
        "repositories/noise/_manifests/tags/1/current".to_owned(),
        "link",
        image.manifest.to_string().as_bytes(),
    )?;
    let config = serde_json::json!({"version": "0.1", "storage": {"filesystem": {"rootdirectory": root}}, "http": {"addr": format!(":{REGISTRY_PORT}")}});
    std::fs::write(root.join("registry.yaml"), config.to_string())?;
    std::process::Command::new("docker-registry")
        .arg("--version")
        .output()
        .context("failed to run docker-registry; install it")?;
    let mut command = tokio::process::Command::from(host.netns.command("docker-registry"));
    command
        .arg("serve")
        .arg(root.join("registry.yaml"))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Ok(command.kill_on_drop(true).spawn()?)
}

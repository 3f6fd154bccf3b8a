//! Failover benchmark: time to start, to join, to resume writes after losing the leader, and to replace the lost voter.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{
    Cluster, Load, LoadOptions, LoadRecord, MemberProcess, Samples, audit, eventually_every, prepare,
};
use rustix::process::Signal;

use super::FailoverArgs;
use super::report::{Report, Row};

const NAMESPACE: &str = "bench";
const SETTLED: Duration = Duration::from_secs(120);
/// Maximum number of trials per cluster. A member's cooldown grows each time it is killed, so more trials would measure
/// flap damping instead of failover.
const TRIALS_ON_ONE_MAX: usize = 10;
const MIB: f64 = 1024.0 * 1024.0;

/// Runs the benchmark.
pub(crate) async fn measure(binary: &Path, args: &FailoverArgs) -> anyhow::Result<Report> {
    let bytes = std::fs::metadata(binary)?.len();
    let mut rows = vec![Row::single("binary size", bytes as f64 / MIB, "MiB", Some(60.0))];
    progress("starting single members");
    rows.push(Row::times(
        "first member start to ready",
        &starts(binary).await?,
        Some(Duration::from_secs(2)),
    ));
    progress("joining eight members at once");
    rows.push(Row::times(
        "join to apiReady, 8 concurrent",
        &joins_at_once(binary).await?,
        None,
    ));
    progress("joining four members in turn");
    let mut joins = Samples::default();
    let mut cluster = five_members(binary, &mut joins).await?;
    progress(&format!("watching an idle cluster for {} s", args.idle_s));
    let idle = idle(&cluster, args.idle_s).await?;
    let mut failover = Failover::default();
    let mut trials = 0;
    loop {
        let end = args.trials.min(trials + TRIALS_ON_ONE_MAX);
        failover.kill_leaders(&mut cluster, args, trials..end).await?;
        cluster.finish().await?;
        trials = end;
        if trials >= args.trials {
            break;
        }
        cluster = five_members(binary, &mut joins).await?;
    }
    rows.push(Row::times("join to apiReady", &joins, Some(Duration::from_secs(5))));
    rows.extend(idle);
    rows.extend(failover.rows(args)?);
    Ok(Report::new(rows))
}

fn progress(text: &str) {
    eprintln!("... {text}");
}

async fn starts(binary: &Path) -> anyhow::Result<Samples> {
    let mut samples = Samples::default();
    for _ in 0..5 {
        let mut cluster = Cluster::empty(binary)?;
        let mut member = cluster.next_member();
        member.up()?;
        samples.add(member.ready(SETTLED).await?);
        cluster.members.push(member);
        cluster.finish().await?;
    }
    Ok(samples)
}

async fn joins_at_once(binary: &Path) -> anyhow::Result<Samples> {
    let mut cluster = Cluster::found(binary).await?;
    let samples = cluster.grow(8).await?;
    cluster.settled(SETTLED).await?;
    cluster.finish().await?;
    Ok(samples)
}

/// Creates a cluster of three voters, a standby and a worker, joined one at a time.
async fn five_members(binary: &Path, joins: &mut Samples) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::found(binary).await?;
    cluster.members[0]
        .cli(&["formation", "set", "--voters", "3", "--standbys", "1"])
        .await?
        .ok()?;
    for _ in 0..4 {
        let join = cluster.grow(1).await?;
        joins.add(join.max().context("no join time was recorded")?);
    }
    cluster.settled(SETTLED).await?;
    Ok(cluster)
}

/// Measures the log entries that an idle cluster appends, its CPU use, and the members' RSS afterwards.
async fn idle(cluster: &Cluster, idle_s: u64) -> anyhow::Result<Vec<Row>> {
    // Seals of the last role changes are also log entries, so wait for them first.
    let member = cluster.running()?;
    let sealed = |status: &engenho_harness::StatusReport| match status.chain {
        ref chain if chain.sealed >= chain.height => Ok(()),
        ref chain => Err(format!("{} of {} blocks are sealed", chain.sealed, chain.height)),
    };
    member
        .until("every block is sealed", Duration::from_secs(30), sealed)
        .await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = cluster.status().await?.applied();
    let cpu = || {
        cluster
            .members
            .iter()
            .map(MemberProcess::cpu_time)
            .sum::<anyhow::Result<Duration>>()
    };
    let cpu_before = cpu()?;
    tokio::time::sleep(Duration::from_secs(idle_s)).await;
    let busy = cpu()?.saturating_sub(cpu_before).as_secs_f64() / idle_s.max(1) as f64 * 100.0;
    let status = cluster.status().await?;
    let entries = status.applied().saturating_sub(before);
    let rss = |role: &str| -> anyhow::Result<f64> {
        let members = status.names_of(role);
        let sizes = members
            .iter()
            .map(|name| cluster.member(name)?.rss_bytes())
            .collect::<anyhow::Result<Vec<_>>>()?;
        Ok(sizes.into_iter().max().with_context(|| format!("no {role}"))? as f64 / MIB)
    };
    Ok(vec![
        Row::single(
            &format!("log entries appended in {idle_s} s idle"),
            entries as f64,
            "entries",
            Some(0.0),
        ),
        Row::single("idle CPU of five members, of one core", busy, "%", Some(3.0)),
        Row::single("idle RSS, largest voter", rss("voter")?, "MiB", Some(100.0)),
        Row::single("idle RSS, worker", rss("worker")?, "MiB", Some(60.0)),
    ])
}

/// Results of the failover trials.
#[derive(Default)]
struct Failover {
    resumed: Samples,
    replaced: Samples,
    acknowledged: usize,
    lost: usize,
    duplicated: usize,
    unclear_applied: usize,
    unclear_absent: usize,
}

impl Failover {
    /// Repeatedly kills the leader under a write load through the other members, then verifies all writes.
    async fn kill_leaders(
        &mut self,
        cluster: &mut Cluster,
        args: &FailoverArgs,
        trials: Range<usize>,
    ) -> anyhow::Result<()> {
        prepare(&cluster.running()?.api()?, NAMESPACE).await?;
        let mut written = LoadRecord::default();
        for trial in trials {
            cluster.settled(SETTLED).await?;
            let leader = cluster.leader().await?;
            let options = LoadOptions {
                namespace: NAMESPACE.into(),
                interval: Duration::from_nanos(1_000_000_000 / args.rate),
                deadline: Duration::from_secs(30),
                first_id: trial as u64 * 1_000_000,
            };
            let load = Load::start(cluster.clients_without(&leader)?, options);
            load.resumed_after(Instant::now(), Duration::from_secs(10)).await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
            let killed = Instant::now();
            if args.silent {
                // A stopped process keeps its port open, so its peers see only silence.
                cluster.member(&leader)?.signal(Signal::STOP)?;
            } else {
                cluster.member_mut(&leader)?.kill().await?;
            }
            let outage = load
                .resumed_after(killed, Duration::from_secs(30))
                .await
                .with_context(|| cluster.tails(25))?;
            self.resumed.add(outage);
            let whole = replacement(cluster, &leader, killed).await?;
            if args.silent {
                cluster.member_mut(&leader)?.kill().await?;
            }
            self.replaced.add(whole);
            progress(&format!(
                "trial {}: {leader} killed, writes after {:.2} s, three voters serve after {:.2} s",
                trial + 1,
                outage.as_secs_f64(),
                whole.as_secs_f64()
            ));
            cluster.member_mut(&leader)?.up()?;
            written.extend(load.stop().await?);
        }
        cluster.settled(SETTLED).await?;
        let reader = cluster.running()?.api()?;
        let audit = audit(&reader, NAMESPACE, &written).await?;
        progress(&format!(
            "{} writes acknowledged, with unknown outcome: {:?}",
            audit.acknowledged,
            written.unclear()
        ));
        self.acknowledged += audit.acknowledged;
        self.lost += audit.lost.len();
        self.duplicated += audit.duplicated.len();
        self.unclear_applied += audit.unclear_applied;
        self.unclear_absent += audit.unclear_absent;
        Ok(())
    }

    fn rows(&self, args: &FailoverArgs) -> anyhow::Result<Vec<Row>> {
        ensure!(self.acknowledged > 0 || args.trials == 0, "no write was acknowledged");
        let writes = |what: &str, count: usize, most: Option<f64>| Row::single(what, count as f64, "writes", most);
        let (signal, resumed_ms, replaced_ms) = if args.silent {
            ("SIGSTOP", 1_200, 10_000)
        } else {
            ("SIGKILL", 500, 3_000)
        };
        Ok(vec![
            Row::times(
                &format!("leader {signal} to writes resumed"),
                &self.resumed,
                Some(Duration::from_millis(resumed_ms)),
            ),
            Row::times(
                &format!("leader {signal} to voter replaced"),
                &self.replaced,
                Some(Duration::from_millis(replaced_ms)),
            ),
            writes("acknowledged writes", self.acknowledged, None),
            writes("acknowledged writes lost", self.lost, Some(0.0)),
            writes("writes applied twice", self.duplicated, Some(0.0)),
            writes("unanswered writes, applied", self.unclear_applied, None),
            writes("unanswered writes, not applied", self.unclear_absent, None),
        ])
    }
}

/// Returns the time from the kill until three live voters serve the API again.
async fn replacement(cluster: &Cluster, dead: &str, killed: Instant) -> anyhow::Result<Duration> {
    let mut others = cluster
        .members
        .iter()
        .filter(|member| member.name != dead && member.is_running());
    let watching: &MemberProcess = others.next().context("no other member is running")?;
    let serving = eventually_every(
        "three voters serve again",
        Duration::from_secs(60),
        Duration::from_millis(50),
        async || {
            let status = watching.status().await?;
            let serving = status
                .members
                .iter()
                .filter(|of| of.name != dead && of.votes() && of.is_alive() && of.api_ready);
            let count = serving.count();
            ensure!(count >= 3, "only {count} voters are serving");
            Ok(())
        },
    );
    serving.await.with_context(|| cluster.tails(25))?;
    Ok(killed.elapsed())
}

//! Instruction counts of a member that runs under valgrind's callgrind.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::MemberProcess;
use tokio::process::Command;
use xtask::record::Figures;

use crate::bench::api::progress;

const PROFILE: &str = "callgrind.out";
/// Rounds of each path. The median leaves out those in which a cache was filled or a periodic job ran.
const ROUNDS: usize = 5;
const IDLE_WINDOW: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(600);

/// A member under callgrind, and the counts so far.
pub(crate) struct Counter {
    pid: u32,
    folder: PathBuf,
    dumps: u32,
    /// What timers and heartbeats execute. It is subtracted, because a slower machine runs more of them per operation.
    idle_per_s: f64,
    counts: Figures,
}

impl Counter {
    /// Returns the command that runs a member with its profiles in `folder`. Nothing is counted before [`Self::start`].
    pub(crate) async fn wrapper(folder: &Path) -> anyhow::Result<Vec<OsString>> {
        let mut valgrind = Command::new("valgrind");
        valgrind.arg("--version");
        let version = engenho_harness::run(valgrind, DEADLINE).await;
        version.context("failed to run valgrind; install it")?.ok()?;
        let mut profile = OsString::from("--callgrind-out-file=");
        profile.push(folder.join(PROFILE));
        // Tokio starts a thread for each core, and idle threads search for work.
        let words = "env TOKIO_WORKER_THREADS=2 valgrind --quiet --tool=callgrind --instr-atstart=no --fair-sched=yes";
        Ok(words.split(' ').map(OsString::from).chain([profile]).collect())
    }

    pub(crate) fn new(member: &MemberProcess, folder: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            pid: member.pid().context("the member is not running")?,
            folder: folder.to_owned(),
            dumps: 0,
            idle_per_s: 0.0,
            counts: Figures::new(),
        })
    }

    /// Starts to count, and measures the idle member.
    pub(crate) async fn start(&mut self) -> anyhow::Result<()> {
        self.tell("instrumentation on").await?;
        let mut rates = Vec::new();
        for _ in 0..ROUNDS {
            let idle = async {
                tokio::time::sleep(IDLE_WINDOW).await;
                Ok(())
            };
            let (count, time) = self.during(idle).await?;
            rates.push(count / time.as_secs_f64());
        }
        self.idle_per_s = rates.into_iter().fold(f64::INFINITY, f64::min);
        Ok(())
    }

    /// Records the instructions per operation of `path`. A round has `operations`, one at a time, each with a new number.
    pub(crate) async fn count(
        &mut self,
        path: &str,
        operations: usize,
        mut operation: impl AsyncFnMut(usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut rounds = Vec::new();
        for round in 0..ROUNDS {
            let work = async {
                for number in round * operations..(round + 1) * operations {
                    operation(number).await?;
                }
                Ok(())
            };
            let (count, time) = self.during(work).await.with_context(|| format!("failed: {path}"))?;
            rounds.push(((count - self.idle_per_s * time.as_secs_f64()) / operations as f64) as u64);
        }
        progress(&format!("{path}: {rounds:?}"));
        rounds.sort_unstable();
        ensure!(rounds[0] > 0, "{path} took fewer instructions than an idle member");
        self.counts.insert(path.to_owned(), rounds[ROUNDS / 2]);
        Ok(())
    }

    pub(crate) fn into_counts(self) -> Figures {
        self.counts
    }

    /// Returns the instructions that all threads execute during `work`, and its duration.
    async fn during(&mut self, work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<(f64, Duration)> {
        self.tell("zero").await?;
        let started = Instant::now();
        tokio::time::timeout(DEADLINE, work).await.context("timed out")??;
        let time = started.elapsed();
        self.tell("dump").await?;
        self.dumps += 1;
        let file = self.folder.join(format!("{PROFILE}.{}", self.dumps));
        let profile = std::fs::read_to_string(&file).with_context(|| format!("failed to read {}", file.display()))?;
        std::fs::remove_file(&file)?;
        let total = profile.lines().rev().find_map(|line| line.strip_prefix("totals: "));
        Ok((total.context("callgrind's profile has no total")?.parse()?, time))
    }

    /// Sends a monitor command to callgrind, and waits until it is done.
    async fn tell(&self, command: &str) -> anyhow::Result<()> {
        let mut vgdb = Command::new("vgdb");
        // With ptrace, vgdb would interrupt the member's system calls. Its timers wake it often enough.
        vgdb.args([&format!("--pid={}", self.pid), "--max-invoke-ms=0"]);
        vgdb.args(command.split(' '));
        engenho_harness::run(vgdb, DEADLINE).await?.ok().map(drop)
    }
}

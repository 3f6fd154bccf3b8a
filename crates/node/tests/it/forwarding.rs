//! Write forwarding from workers: if the target replica is killed or paused, a retry on another replica returns the
//! true result.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Load, LoadOptions, prepare};
use rustix::process::Signal;

use crate::support::{RESUME, SETTLED, alone, binary, gentle, require_all};

const LOADS: &str = "loads";

/// Maximum number of concurrent writes. A busy machine is slower than the load, and a longer queue would make the
/// writes' deadline a test of its speed.
const IN_FLIGHT_MAX: u32 = 64;

#[test]
fn forwarded_writes_have_a_definite_outcome_across_failures() {
    alone(async || {
        let mut cluster = Cluster::start(binary(), 5).await?;
        cluster
            .running()?
            .cli(&["formation", "set", "--voters", "3", "--standbys", "0"])
            .await?
            .ok()?;
        let status = cluster.settled(SETTLED).await?;
        let workers: Vec<String> = status.names_of("worker").into_iter().map(str::to_owned).collect();
        let voters: Vec<String> = status.names_of("voter").into_iter().map(str::to_owned).collect();
        ensure!((workers.len(), voters.len()) == (2, 3), "{status:?}");
        // This keeps the workers from being promoted when a voter dies.
        for worker in &workers {
            cluster.running()?.cli(&["demote", worker, "--worker"]).await?.ok()?;
        }
        prepare(&cluster.running()?.api()?, LOADS).await?;
        let clients = workers
            .iter()
            .map(|name| cluster.member(name)?.api())
            .collect::<anyhow::Result<Vec<_>>>()?;
        let load = Load::start_limited(
            clients,
            LoadOptions {
                interval: Duration::from_millis(10),
                ..gentle(LOADS, 0)
            },
            IN_FLIGHT_MAX,
        );
        load.resumed_after(Instant::now(), RESUME).await?;

        // Kill each voter in turn, which covers both the workers' preferred replica and the current leader.
        for voter in &voters {
            let killed = Instant::now();
            cluster.member_mut(voter)?.kill().await?;
            load.resumed_after(killed, RESUME)
                .await
                .with_context(|| cluster.tails(20))?;
            let member = cluster.member_mut(voter)?;
            member.up()?;
            member.ready(SETTLED).await?;
            cluster.settled(SETTLED).await.with_context(|| cluster.tails(20))?;
        }
        // A paused voter is harder than a dead one: its in-flight requests still arrive after another replica has
        // responded.
        for voter in &voters {
            let member = cluster.member(voter)?;
            let stopped = Instant::now();
            member.signal(Signal::STOP)?;
            let resumed = load.resumed_after(stopped, RESUME).await;
            member.signal(Signal::CONT)?;
            resumed.with_context(|| cluster.tails(20))?;
            cluster.settled(SETTLED).await.with_context(|| cluster.tails(20))?;
        }
        let record = load.stop().await?;
        let audit = require_all(&cluster.running()?.api()?, LOADS, &record).await?;
        // A 503 or 429 guarantees that the write was not applied. No other error may leave the outcome unknown.
        let doubtful: Vec<_> = record
            .unclear()
            .into_iter()
            .filter(|(reason, _)| !matches!(*reason, "status 503" | "status 429"))
            .collect();
        ensure!(doubtful.is_empty(), "{doubtful:?} of {audit:?}\n{}", cluster.tails(20));
        ensure!(audit.unclear_applied == 0, "refused writes were done: {audit:?}");
        cluster.finish().await
    });
}

//! Node failure: Services stop sending traffic to the failed node's pods.

use std::time::{Duration, Instant};

use anyhow::ensure;
use engenho_harness::eventually;

use super::session::is_ready;
use super::world::World;
use super::{SOON, connectivity};

/// Maximum time from the failure until traffic moves: twice the node monitor grace period of 10 s.
const LEFT: Duration = Duration::from_secs(20);
/// Requests per round. A third of them would fail if the dead pod were still an endpoint.
const QUESTIONS: usize = 30;

/// Kills the last host and waits for traffic to move. Must be a test's last part, because the host stays down.
pub async fn traffic(world: &mut World) -> anyhow::Result<()> {
    let echo_pods = connectivity::echo_pods(world).await?;
    let (first, last) = (&echo_pods[0], &echo_pods[echo_pods.len() - 1]);
    let questions = vec!["http://echo:80/".to_owned(); QUESTIONS];
    let died = Instant::now();
    world.ground.link(&last.host, false)?;
    world.cluster.member_mut(&last.host)?.kill().await?;
    let asked = eventually("requests leave the dead host", SOON, async || {
        let asked = died.elapsed();
        // While there is no leader, exec may fail as well.
        let answers = world.session().ask(&first.name, &questions).await?;
        ensure!(answers.iter().all(|answer| answer.result.is_ok()), "{answers:?}");
        Ok(asked)
    })
    .await?;
    eprintln!("requests leave a dead host after {:.1} s", asked.as_secs_f64());
    ensure!(asked <= LEFT, "requests went to a dead host for {asked:?}");
    // Traffic moves when the Node becomes NotReady, and does not wait for the eviction of its pods.
    let lost = world.session().pod(&last.name).await?;
    ensure!(lost["metadata"]["deletionTimestamp"].is_null(), "{lost}");
    ensure!(!is_ready(&lost), "{lost}");
    Ok(())
}

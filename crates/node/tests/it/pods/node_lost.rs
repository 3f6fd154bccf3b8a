//! Node failure: Services stop sending traffic to the failed node's pods.

use anyhow::ensure;
use engenho_harness::eventually;

use super::session::is_ready;
use super::world::World;
use super::{SOON, connectivity};

/// Requests per round. A third of them would fail if the dead pod were still an endpoint.
const QUESTIONS: usize = 30;

/// Kills the last host and waits for traffic to move. Must be a test's last part, because the host stays down.
pub(crate) async fn traffic(world: &mut World) -> anyhow::Result<()> {
    let echo_pods = connectivity::echo_pods(world).await?;
    let (first, last) = (&echo_pods[0], &echo_pods[echo_pods.len() - 1]);
    let questions = vec!["http://echo:80/".to_owned(); QUESTIONS];
    world.ground.link(&last.host, false)?;
    world.cluster.member_mut(&last.host)?.kill().await?;
    // `cargo xtask bench deadlines` measures how long this takes.
    eventually("requests leave the dead host", SOON, async || {
        // While there is no leader, exec may fail as well.
        let answers = world.session().ask(&first.name, &questions).await?;
        ensure!(answers.iter().all(|answer| answer.result.is_ok()), "{answers:?}");
        Ok(())
    })
    .await?;
    // Each node avoids the dead host by itself, before its Node becomes NotReady.
    let lost = eventually("the pod of the dead host is not ready", SOON, async || {
        let lost = world.session().pod(&last.name).await?;
        ensure!(!is_ready(&lost), "{lost}");
        Ok(lost)
    })
    .await?;
    // Pod failover leaves the pods of a DaemonSet.
    ensure!(lost["metadata"]["deletionTimestamp"].is_null(), "{lost}");
    Ok(())
}

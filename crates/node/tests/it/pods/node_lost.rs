//! A host dies: its pods get no requests any more.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};

use super::world::World;
use super::{SOON, fleet};

/// From the death until requests go elsewhere: the Node's grace period of 10 s, and as long again.
const LEFT: Duration = Duration::from_secs(20);
/// Questions of one look; were the dead pod still asked, a third of them would not be answered.
const QUESTIONS: usize = 30;

/// The last part of a test: the host stays dead.
pub async fn traffic(world: &mut World) -> anyhow::Result<()> {
    let ships = fleet::ships(world).await?;
    let (first, last) = (&ships[0], &ships[ships.len() - 1]);
    let questions = vec!["http://echo:80/".to_owned(); QUESTIONS];
    let died = Instant::now();
    world.ground.link(&last.host, false)?;
    world.cluster.member_mut(&last.host)?.kill().await?;
    loop {
        let asked = died.elapsed();
        // While there is no leader, exec may fail as well.
        let answers = world.session().ask(&first.name, &questions).await;
        match answers {
            Ok(answers) if answers.iter().all(|answer| answer.result.is_ok()) => {
                eprintln!("requests leave a dead host after {:.1} s", asked.as_secs_f64());
                ensure!(asked <= LEFT, "requests went to a dead host for {asked:?}");
                return Ok(());
            }
            other if asked > SOON => bail!("requests still go to a dead host: {other:?}"),
            _ => {}
        }
    }
}

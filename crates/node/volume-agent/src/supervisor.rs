//! Supervision of the data path: it runs exactly while this node has volumes, with or without the API.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use engenho_datapath::{Config, Status};
use foundation::Backoff;
use tokio::time::Instant;

use crate::{Agent, port};

/// Source of the warnings.
const WARNINGS: &str = "volume data path";
const RESTART: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Time after which a data path's failure counts as the first.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// Runs until the host shuts down.
pub(crate) async fn run(agent: &Agent) {
    let (mut volumes, mut restart) = (agent.volumes.subscribe(), RESTART);
    while !agent.shutdown.is_cancelled() {
        if agent.own_volumes().is_empty() && !agent.options.directories.has_assignments() {
            agent.options.warnings.set(WARNINGS, Vec::new());
            port::release(agent);
            let _ = volumes.changed().await;
            continue;
        }
        let began = Instant::now();
        let ended = follow(agent).await;
        agent.status.send_replace(None);
        if ended.is_ok() || began.elapsed() >= STABLE_AFTER {
            restart.reset();
        }
        if let Err(error) = ended
            && !agent.shutdown.is_cancelled()
        {
            agent.options.warnings.set(
                WARNINGS,
                vec![format!("the volume data path is not running: {error:#}")],
            );
        }
        tokio::time::sleep(restart.next_delay()).await;
    }
}

/// Starts the data path or takes it over, and follows its status until it is unused or needs other settings.
async fn follow(agent: &Agent) -> Result<()> {
    let (client, started_with) = (&agent.options.data_path, config(agent));
    let mut wanted = started_with.clone();
    wanted.listen.set_port(port::acquire(agent, wanted.listen).await?);
    agent.info.send_replace(Some(client.ensure_running(&wanted).await?));
    let mut seen = 0;
    while config(agent) == started_with {
        let status = client.watch(seen).await?;
        let is_unused = status.volumes.is_empty() && agent.own_volumes().is_empty();
        seen = status.revision;
        agent.options.warnings.set(WARNINGS, problems(&status));
        agent.status.send_replace(Some(status));
        if is_unused && client.stop_if_unused().await? {
            break;
        }
    }
    Ok(())
}

fn config(agent: &Agent) -> Config {
    let options = &agent.options;
    let anywhere = match options.host.address() {
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    Config {
        node: options.node.clone(),
        store: options.directories.store.clone(),
        state: options.directories.state.clone(),
        listen: SocketAddr::new(anywhere, options.port),
    }
}

fn problems(status: &Status) -> Vec<String> {
    let volumes = status.volumes.iter();
    volumes
        .filter_map(|(name, volume)| Some(format!("volume {name}: {}", volume.problem.as_ref()?)))
        .collect()
}

//! Renewal of a volume's lease through the quorum, while the data path cannot renew it with the other copies.

use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_datapath::{Status, lease_time_ms};

use crate::{Agent, objects};

/// The shortest time between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Renews the lease whenever the data path asks for that. Never returns.
pub(crate) async fn run(agent: &Agent, name: &str) {
    let mut status = agent.status.subscribe();
    let is_due = |status: &Option<Status>| {
        let volume = status.as_ref().and_then(|status| status.volumes.get(name));
        volume.is_some_and(|volume| volume.needs_renewal)
    };
    loop {
        // The agent holds the sender, so this cannot fail.
        let _ = status.wait_for(is_due).await;
        if let Err(error) = renew(agent, name).await {
            tracing::debug!(volume = name, %error, "failed to renew volume lease; retrying");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The write is a compare-and-swap on the object that has the record, so the leader sees it before it takes the volume
/// away.
async fn renew(agent: &Agent, name: &str) -> Result<()> {
    let asked_ms = lease_time_ms();
    objects::update(agent, name, &|volume, own| {
        let record = volume.spec.record.as_ref();
        ensure!(
            record.is_some_and(|record| record.is_attached_to(&agent.options.node)),
            "the volume is no longer attached to this node"
        );
        own.lease_renewal = Some(asked_ms);
        Ok(())
    })
    .await?;
    Ok(agent.options.data_path.renew_lease(name, asked_ms).await?)
}

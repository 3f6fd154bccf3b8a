//! Health of the controller manager and the scheduler, for `componentstatuses`.

use std::sync::Weak;
use std::time::Duration;

use engenho_apiserver::heartbeat::ControllersError;
use engenho_apiserver::{Heartbeat, Heartbeats};
use futures_util::future::BoxFuture;
use serde::Deserialize;

use super::{GossipHeartbeats, LocalApi};

/// Mesh RPC that returns the status of each controller that a member runs.
pub const METHOD_CONTROLLERS: &str = "controllers";

const DEADLINE: Duration = Duration::from_secs(5);

/// Heartbeats from gossip, and the running controllers from the leader.
pub(super) struct ClusterLiveness {
    pub gossip: GossipHeartbeats,
    /// Weak, because it holds the API server that holds this.
    pub local: Weak<LocalApi>,
}

#[derive(Deserialize)]
struct Controller {
    name: String,
}

impl Heartbeats for ClusterLiveness {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        self.gossip.heartbeats()
    }

    fn running_controllers(&self) -> BoxFuture<'_, Result<Vec<String>, ControllersError>> {
        Box::pin(async move {
            let member = &self.gossip.0;
            let leader = member.status().leader.ok_or(ControllersError::NoLeader)?;
            if leader == member.id() {
                let health = self.local.upgrade().ok_or(ControllersError::Stopping)?.health();
                return Ok(health.iter().map(|controller| controller.name.to_owned()).collect());
            }
            let response = member
                .call(leader, METHOD_CONTROLLERS, bytes::Bytes::new(), DEADLINE)
                .await;
            let response = response.map_err(|error| ControllersError::Unreachable(error.into()))?;
            let controllers: Vec<Controller> = serde_json::from_slice(&response)?;
            Ok(controllers.into_iter().map(|controller| controller.name).collect())
        })
    }
}

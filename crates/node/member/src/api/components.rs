//! Health of the controller manager and the scheduler, for `componentstatuses`.

use std::sync::Weak;
use std::time::Duration;

use engenho_apiserver::heartbeat::ControllersError;
use engenho_apiserver::{Heartbeat, Heartbeats};
use futures_util::future::BoxFuture;
use revoada::calls::{Callers, Empty, Json};
use revoada::mesh_call;
use serde::{Deserialize, Serialize};

use super::{GossipHeartbeats, LocalApi};

/// Lists the controllers that a member runs. The admin service handles it, and its reply has further fields.
#[derive(Default)]
pub struct ListControllerNames;

mesh_call!(ListControllerNames as Empty => Vec<Controller> as Json, "controllers", Callers::All);

const DEADLINE: Duration = Duration::from_secs(5);

/// Heartbeats from gossip, and the running controllers from the leader.
pub(super) struct ClusterLiveness {
    pub gossip: GossipHeartbeats,
    /// Weak, because it holds the API server that holds this.
    pub local: Weak<LocalApi>,
}

/// A running controller.
#[derive(Serialize, Deserialize)]
pub struct Controller {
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
            let response = member.request(leader, &ListControllerNames, DEADLINE).await;
            let controllers = response.map_err(|error| ControllersError::Unreachable(error.into()))?;
            Ok(controllers.into_iter().map(|controller| controller.name).collect())
        })
    }
}

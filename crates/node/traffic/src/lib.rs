//! A member's part in serving traffic with the gateway's data plane and virtual IPs: from outside the cluster, and
//! between pods that have an HTTP contract.
//!
//! The leader runs the controllers of `engenho-routing` (`leader.rs`). Every member long-polls their output
//! (`follower.rs`), and hands it to two helper processes that outlive the member. After a boot without a
//! quorum, the routes come from a replica instead (`stored/`).

mod avoided;
mod awaited;
mod delta_queue;
mod follower;
mod hosts;
mod leader;
mod redirect;
mod reserved;
mod stored;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use engenho_member::announce::{ContractReport, TrafficReport};

pub use engenho_gateway::{COMMAND as GATEWAY_COMMAND, DURATION_BOUNDS_MS, RouteStats, main as gateway_main};
pub use engenho_routing::{HostlessRules, Pool, ServiceAddresses};
pub use engenho_vip::{COMMAND as VIP_COMMAND, main as vip_main};

pub use self::avoided::avoid_endpoints;
pub use self::follower::{FollowerDeps, follow};
pub use self::leader::Leader;
pub use self::stored::StoredSource;

/// A member's settings.
#[derive(Debug, Clone, Default)]
pub struct TrafficConfig {
    /// `--lb-pool`
    pub pool: Option<Pool>,
    /// `--api-vip`
    pub api_vip: Option<IpAddr>,
    /// Disables Gateway API and Ingress.
    pub without_gateway: bool,
    /// Writes the gateway's access log.
    pub access_log: bool,
    /// Set if the member runs pods.
    pub contracts: Option<ContractReport>,
}

impl TrafficConfig {
    /// Returns the report that a member announces from its start.
    pub fn report(&self) -> TrafficReport {
        TrafficReport {
            gateway: !self.without_gateway,
            networks: networks(),
            pool: self.pool.as_ref().map(Pool::to_string),
            api_vip: self.api_vip,
            contracts: self.contracts.clone(),
            ..TrafficReport::default()
        }
    }
}

/// Returns whether this process has the rights to hold a virtual IP.
pub fn may_hold_addresses() -> bool {
    engenho_vip::is_permitted()
}

/// Returns the links on which this member can announce an address.
fn networks() -> Vec<String> {
    const NETWORKS_MAX: usize = 32;
    let networks = engenho_vip::networks().into_iter().filter(|_| may_hold_addresses());
    networks.take(NETWORKS_MAX).map(|network| network.to_string()).collect()
}

fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("gateway")
}

/// Stops the helper processes of the member with this data directory. Its ports and virtual IPs are then free.
pub fn stop_helpers(data_dir: &Path) -> io::Result<()> {
    if dir(data_dir).exists()
        && may_hold_addresses()
        && let Err(error) = redirect::remove()
    {
        tracing::warn!(%error, "failed to remove the nftables rules of contracts");
    }
    engenho_vip::stop(&dir(data_dir)).and(engenho_gateway::stop(&dir(data_dir)))
}

/// Closes the gateway's HTTP connections to these virtual IPs after their current requests. Blocks for up to a second.
pub fn close_connections(data_dir: &Path, addresses: Vec<IpAddr>) -> io::Result<()> {
    engenho_gateway::leave(&dir(data_dir), addresses)
}

/// Returns the counters of the data plane. Blocks for up to half a second.
pub fn read_stats(data_dir: &Path) -> Vec<RouteStats> {
    engenho_gateway::read_stats(&dir(data_dir))
}

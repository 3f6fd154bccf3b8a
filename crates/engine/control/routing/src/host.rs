//! A member, as the controllers of this crate see it.

use std::net::IpAddr;

use ipnet::IpNet;

/// A member's ability to take work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    /// It is running.
    #[default]
    Up,
    /// It is restarting or not known yet. Its host keeps serving, but it takes no new work.
    Restarting,
    /// It has crashed or is unreachable.
    Down,
}

/// One member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// Name of the member and its Node.
    pub name: String,
    /// Its health.
    pub health: Health,
    /// True if it holds a replica. The failure of a replica is noticed soonest.
    pub is_replica: bool,
    /// True if its Node is drained. The allocator of virtual IPs sets it.
    pub is_drained: bool,
    /// True if it may decide the cluster's settings.
    pub is_control: bool,
    /// The Node's addresses.
    pub addresses: Vec<IpAddr>,
    /// The links on which it can announce an address.
    pub networks: Vec<IpNet>,
    /// True if it runs the gateway's data plane when that is needed.
    pub serves_gateways: bool,
    /// True if it forwards traffic to Services.
    pub serves_services: bool,
    /// The virtual IP at which it can serve the API.
    pub serves_api_at: Option<IpAddr>,
    /// Its `--lb-pool`.
    pub pool: Option<String>,
    /// Its `--api-vip`.
    pub api_vip: Option<IpAddr>,
    /// The gateway sockets that it failed to open, with the reason.
    pub socket_errors: Vec<(String, String)>,
}

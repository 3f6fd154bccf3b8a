//! Service proxy (kube-proxy): translates Services and EndpointSlices into nftables DNAT rules.

pub mod budget;
mod conntrack;
mod endpoints;
pub mod health;
pub mod info;
pub mod layout;
mod picker;
mod plan;
mod release;
mod run;
mod state;
#[cfg(test)]
mod tests;

pub use plan::LocalNode;
pub use release::release;
pub use run::{Worker, run};
pub use state::{Change, Services};

/// Name of the nftables table.
pub const TABLE: &str = "engenho-services";

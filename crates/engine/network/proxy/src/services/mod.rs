//! Service proxy (kube-proxy): translates Services and EndpointSlices into nftables DNAT rules.

pub(crate) mod budget;
mod cleanup;
mod conntrack;
mod endpoints;
pub(crate) mod health;
pub(crate) mod info;
pub(crate) mod layout;
mod picker;
mod plan;
mod release;
mod run;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use plan::LocalNode;
pub(crate) use release::release;
pub(crate) use run::{Worker, run};
pub(crate) use state::{Change, Services};

/// Name of the nftables table.
pub(crate) const TABLE: &str = "engenho-services";

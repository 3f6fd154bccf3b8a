//! NetworkPolicy enforcement with nftables, for the ingress and egress of this node's pods.
//!
//! Policies are enforced in the forward hook, after Service DNAT. Traffic between the node and its pods, such as
//! probes, is not filtered. Replies are allowed. A reused IP belongs to the latest pod that has it.

mod group;
mod hosts;
pub(crate) mod info;
mod layout;
pub(crate) mod plan;
mod rules;
mod run;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use run::{Message, PodWatches, Waiting, Worker, run};
pub(crate) use state::{Change, Policies};

/// Name of the nftables table.
pub(crate) const TABLE: &str = "engenho-policies";

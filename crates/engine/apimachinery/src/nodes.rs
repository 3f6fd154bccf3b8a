//! The names by which several components find or recognise a Node.

/// Namespace of the Leases that are the Nodes' heartbeats.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Label of a simulated Node.
pub const FAKE_LABEL: &str = "engenho.io/fake";

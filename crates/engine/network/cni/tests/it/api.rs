//! The Nodes of a fake API server.

use engenho_client::Client;
use engenho_client::fake::FakeApi;
use serde_json::{Value, json};

/// The Nodes, each with pod CIDRs and addresses.
#[derive(Clone)]
pub(crate) struct Nodes(FakeApi);

impl Nodes {
    /// Creates Nodes from rows of `(name, "cidr cidr", "address address")`.
    pub(crate) fn new(table: &[(&str, &str, &str)]) -> Self {
        let nodes = Self(FakeApi::default());
        nodes.set(table);
        nodes
    }

    /// Replaces all Nodes.
    pub(crate) fn set(&self, table: &[(&str, &str, &str)]) {
        for node in self.0.all("nodes") {
            let name = node["metadata"]["name"].as_str().unwrap();
            if !table.iter().any(|(kept, ..)| *kept == name) {
                self.0.remove("nodes", &format!("/{name}"));
            }
        }
        self.0.put_all(table.iter().map(|(name, ranges, addresses)| {
            let ranges: Vec<&str> = ranges.split_whitespace().collect();
            let address = |address: &str| json!({"type": "InternalIP", "address": address});
            let addresses: Vec<Value> = addresses.split_whitespace().map(address).collect();
            json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": name},
                "spec": {"podCIDRs": ranges}, "status": {"addresses": addresses},
            })
        }));
    }

    /// Returns a client of this server.
    pub(crate) fn client(&self) -> Client {
        self.0.client()
    }
}

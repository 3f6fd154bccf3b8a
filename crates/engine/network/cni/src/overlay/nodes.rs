//! Watch cache of Nodes, reduced to their pod CIDRs and addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engenho_client::WatchEvent;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::NodeInfo;

/// Node address types that other nodes can use, in order of preference.
const ADDRESS_TYPES: [&str; 2] = ["InternalIP", "ExternalIP"];

/// All Nodes, kept current by a watch.
#[derive(Debug, Default)]
pub(crate) struct NodeCache {
    known: BTreeMap<String, NodeInfo>,
    /// True once the initial list has completed.
    complete: bool,
}

impl NodeCache {
    /// Applies a watch event. Returns whether anything relevant to the network changed.
    pub(crate) fn take(&mut self, event: WatchEvent<Node>) -> bool {
        match event {
            WatchEvent::Listed(list) => self.replace(list.objects()),
            WatchEvent::Applied(node) => match named(&node) {
                Some((name, node_info)) if self.known.get(&name) != Some(&node_info) => {
                    self.known.insert(name, node_info);
                    true
                }
                _ => false,
            },
            WatchEvent::Deleted(node) => {
                let name = node.metadata.name.as_deref().unwrap_or_default();
                self.known.remove(name).is_some()
            }
            WatchEvent::Failed(_) => false,
        }
    }

    fn replace(&mut self, nodes: impl Iterator<Item = Node>) -> bool {
        let listed: BTreeMap<_, _> = nodes.filter_map(|node| named(&node)).collect();
        let changed = !self.complete || listed != self.known;
        (self.known, self.complete) = (listed, true);
        changed
    }

    /// Returns the Nodes, or `None` before the initial list has completed.
    pub(crate) fn all(&self) -> Option<&BTreeMap<String, NodeInfo>> {
        self.complete.then_some(&self.known)
    }
}

fn named(node: &Node) -> Option<(String, NodeInfo)> {
    Some((node.metadata.name.clone()?, node_info(node)))
}

/// Extracts a Node's pod CIDRs and addresses, skipping unparsable values.
fn node_info(node: &Node) -> NodeInfo {
    let spec = node.spec.as_ref();
    let several = spec.and_then(|spec| spec.pod_cidrs.clone()).unwrap_or_default();
    let one = spec.and_then(|spec| spec.pod_cidr.clone());
    let mut ranges: Vec<IpNet> = Vec::new();
    for range in several.iter().chain(&one).filter_map(|text| text.parse::<IpNet>().ok()) {
        // One CIDR per IP family; upstream allows no more.
        if !ranges
            .iter()
            .any(|other| other.addr().is_ipv4() == range.addr().is_ipv4())
        {
            ranges.push(range.trunc());
        }
    }
    let reported = node
        .status
        .as_ref()
        .and_then(|status| status.addresses.as_deref())
        .unwrap_or_default();
    let of_type = |kind: &'static str| reported.iter().filter(move |address| address.type_ == kind);
    let addresses = ADDRESS_TYPES.into_iter().flat_map(of_type);
    // The architecture arrives with the addresses. The kubelet may write other fields of the status earlier.
    let machine = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    NodeInfo {
        ranges,
        created_s: node.metadata.creation_timestamp.as_ref().map(|at| at.0.as_second()),
        has_reported: machine.is_some_and(|machine| !machine.architecture.is_empty()),
        addresses: addresses
            .filter_map(|address| address.address.parse::<IpAddr>().ok())
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(name: &str, ranges: Value) -> Node {
        let value = json!({
            "metadata": {"name": name},
            "spec": {"podCIDR": ranges.get(0), "podCIDRs": ranges},
            "status": {"nodeInfo": {"architecture": "amd64"}, "addresses": [
                {"type": "Hostname", "address": name},
                {"type": "ExternalIP", "address": "198.51.100.7"},
                {"type": "InternalIP", "address": "192.0.2.7"},
                {"type": "InternalIP", "address": "fd99::7"},
            ]},
        });
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn node_info_holds_pod_cidrs_and_addresses() {
        let node_info = node_info(&node("a", json!(["10.244.1.0/24", "fd44:1::/64", "10.9.0.0/24", "?"])));
        let ranges: Vec<String> = node_info.ranges.iter().map(IpNet::to_string).collect();
        let addresses: Vec<String> = node_info.addresses.iter().map(IpAddr::to_string).collect();
        assert_eq!(ranges, ["10.244.1.0/24", "fd44:1::/64"]);
        assert_eq!(addresses, ["192.0.2.7", "fd99::7", "198.51.100.7"]);
        assert!(node_info.has_reported);
        let early = json!({"status": {"capacity": {"hugepages-2Mi": "0"}, "nodeInfo": {"architecture": ""}}});
        assert!(!super::node_info(&serde_json::from_value(early).unwrap()).has_reported);
        assert_eq!(super::node_info(&Node::default()), NodeInfo::default());
    }

    #[test]
    fn relist_takes_effect_only_when_complete() {
        let mut nodes = NodeCache::default();
        let (a, b) = (node("a", json!(["10.0.1.0/24"])), node("b", json!(["10.0.2.0/24"])));
        assert!(nodes.all().is_none());
        assert!(nodes.replace([a.clone(), b.clone()].into_iter()));
        assert_eq!(nodes.all().unwrap().len(), 2);
        assert!(
            !nodes.take(WatchEvent::Applied(b.clone().into())),
            "a heartbeat changes nothing"
        );
        assert!(nodes.take(WatchEvent::Applied(node("b", json!(["10.0.3.0/24"])).into())));
        assert!(!nodes.take(WatchEvent::Failed(engenho_client::Error::Stale.into())));
        assert_eq!(
            nodes.all().unwrap().len(),
            2,
            "nobody is gone before the list is complete"
        );
        assert!(nodes.replace([a].into_iter()));
        assert_eq!(nodes.all().unwrap().len(), 1);
        assert!(!nodes.take(WatchEvent::Deleted(b.into())));
    }
}

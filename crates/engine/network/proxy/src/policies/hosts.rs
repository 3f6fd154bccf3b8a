//! The nodes' hosts as a NetworkPolicy peer, which admits the gateway without a list of addresses.
//!
//! Only a peer that names [`LABEL`] selects them, so that other policies keep upstream's meaning.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::desired::Owner;
use crate::watch::CompactObject;

/// The label in a `namespaceSelector` that selects the hosts.
const LABEL: &str = "engenho.io/host-network";

/// A node's host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostInfo {
    name: Owner,
    /// Its source addresses in the overlay: the first address of each pod CIDR.
    pub addresses: Vec<IpAddr>,
}

/// Returns whether a peer's selectors require [`LABEL`] and nothing else.
pub(crate) fn are_selected(namespaces: Option<&LabelSelector>, pods: Option<&LabelSelector>) -> bool {
    let requires = |selector: &LabelSelector, wanted: &[(&str, &str)]| {
        let labels = selector.match_labels.iter().flatten();
        let labels: Vec<(&str, &str)> = labels.map(|(key, value)| (key.as_str(), value.as_str())).collect();
        labels == wanted && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
    };
    namespaces.is_some_and(|selector| requires(selector, &[(LABEL, "true")]))
        && pods.is_none_or(|selector| requires(selector, &[]))
}

fn first_address(cidr: &str) -> Option<IpAddr> {
    Some(match cidr.parse::<IpNet>().ok()?.network() {
        IpAddr::V4(network) => Ipv4Addr::from_bits(network.to_bits() | 1).into(),
        IpAddr::V6(network) => Ipv6Addr::from_bits(network.to_bits() | 1).into(),
    })
}

impl CompactObject for HostInfo {
    type Object = Node;
    type Shared = ();

    fn new(node: Node, _own_name: &str, (): &mut ()) -> Option<Self> {
        let cidrs = node.spec?.pod_cidrs?;
        Some(Self {
            name: node.metadata.name?.into(),
            addresses: cidrs.iter().map(String::as_str).filter_map(first_address).collect(),
        })
    }

    fn name(&self) -> &Owner {
        &self.name
    }
}

//! The addresses of load balancers and Ingresses, which DNS records and port forwards name.

use std::net::IpAddr;

use engenho_apimachinery::json::{at, items, text};

use super::Plan;
use crate::decision::Edit;
use crate::object::balanced_addresses;

/// Reports the addresses in the status that no load balancer will keep, unless a Node has them here.
pub(crate) fn report_lost(plan: &Plan, edit: &mut Edit<'_>) {
    let is_of_node = |address: &str| {
        let nodes = plan.nodes.expected.iter();
        let mut all = nodes.flat_map(|node| items(at(node, "status.addresses")));
        all.any(|entry| text(&entry["address"]) == address)
    };
    let is_loopback = |address: &str| address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let lost = balanced_addresses(edit.object).filter(|address| !is_of_node(address) && !is_loopback(address));
    let lost = Vec::from_iter(lost).join(", ");
    if !lost.is_empty() {
        edit.warn(
            "address-lost",
            &format!("clients reach this at {lost}, which no Node here has and no copied load balancer keeps for it"),
            "point DNS records and port forwards at its new address, or assign the old one from `--lb-pool`",
        );
    }
}

//! Topology-aware routing: each zone's share of allocatable CPU, and the resulting endpoint allocations.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use k8s_openapi::api::core::v1::Node;

/// The Node label that names its zone.
pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Overload threshold: the fraction by which an endpoint's traffic may exceed the average.
const OVERLOAD_MAX: f64 = 0.2;

/// Each zone's share of the allocatable CPU of worker Nodes. Empty if the Nodes' information is insufficient.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Zones(BTreeMap<String, f64>);

/// Endpoint allocation of one zone.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Allocation {
    minimum: usize,
    /// Maximum number of endpoints.
    pub maximum: usize,
    /// Number of endpoints in proportion to the zone's CPU, but at least the minimum.
    pub desired: f64,
}

/// Reason that hints cannot be assigned, with upstream's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ZonesError {
    /// There are fewer than two zones, or a Node lacks a zone or allocatable CPU.
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    Unknown,
    /// There are fewer endpoints than zones.
    #[error("Insufficient number of endpoints ({endpoints} endpoints, {zones} zones)")]
    Few { endpoints: usize, zones: usize },
    /// The overload threshold would be exceeded.
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold ({endpoints} endpoints, {zones} zones)"
    )]
    Overload { endpoints: usize, zones: usize },
    /// An endpoint has no zone.
    #[error("One or more endpoints do not have a zone specified")]
    Nowhere,
}

/// Returns a Node's zone.
pub(crate) fn zone_of(node: &Node) -> Option<&str> {
    let zone = node.metadata.labels.as_ref()?.get(ZONE)?;
    Some(zone.as_str()).filter(|zone| !zone.is_empty())
}

/// Returns whether a Node is ready.
pub(crate) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().iter();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Returns whether a Node is tainted as control-plane only. A control-plane Node that accepts Pods counts like any
/// other.
fn is_reserved(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    let taints = node
        .spec
        .as_ref()
        .and_then(|spec| spec.taints.as_deref())
        .unwrap_or_default();
    labels.is_some_and(|labels| labels.contains_key(CONTROL_PLANE))
        && taints
            .iter()
            .any(|taint| taint.key == CONTROL_PLANE && taint.effect != "PreferNoSchedule")
}

/// Returns a Node's zone and allocatable millicores, or `None` if the Node is excluded.
pub(super) fn weight(node: &Node) -> Option<(Option<&str>, i64)> {
    if is_reserved(node) || !is_ready(node) {
        return None;
    }
    let allocatable = node.status.as_ref().and_then(|status| status.allocatable.as_ref());
    let cpu = allocatable
        .and_then(|all| all.get("cpu"))
        .and_then(|cpu| Quantity::parse(&cpu.0).ok());
    Some((zone_of(node), cpu.map_or(0, Quantity::milli_value)))
}

impl Zones {
    /// Computes the CPU shares of the Nodes' zones.
    pub(crate) fn of<'n>(nodes: impl Iterator<Item = &'n Node>) -> Self {
        let mut by_zone: BTreeMap<String, i64> = BTreeMap::new();
        for (zone, milli) in nodes.filter_map(weight) {
            // One Node without a zone or CPU would distort all shares.
            let Some(zone) = zone.filter(|_| milli > 0) else {
                return Self::default();
            };
            *by_zone.entry(zone.to_owned()).or_default() += milli;
        }
        if by_zone.len() < 2 {
            return Self::default();
        }
        let total: i64 = by_zone.values().sum();
        let share = |milli: i64| milli as f64 / total as f64;
        Self(by_zone.into_iter().map(|(zone, milli)| (zone, share(milli))).collect())
    }

    /// Allocates a number of ready endpoints to the zones.
    pub(super) fn allocations(&self, endpoints: usize) -> Result<BTreeMap<&str, Allocation>, ZonesError> {
        let zones = self.0.len();
        if zones == 0 {
            return Err(ZonesError::Unknown);
        }
        if zones > endpoints {
            return Err(ZonesError::Few { endpoints, zones });
        }
        let mut allocations = BTreeMap::new();
        let mut spare = endpoints;
        for (zone, share) in &self.0 {
            let desired = share * endpoints as f64;
            let minimum = (desired / (1.0 + OVERLOAD_MAX)).ceil() as usize;
            spare = spare
                .checked_sub(minimum)
                .ok_or(ZonesError::Overload { endpoints, zones })?;
            let allocation = Allocation {
                minimum,
                maximum: 0,
                desired: desired.max(minimum as f64),
            };
            allocations.insert(zone.as_str(), allocation);
        }
        for allocation in allocations.values_mut() {
            allocation.maximum = allocation.minimum + spare;
        }
        Ok(allocations)
    }
}

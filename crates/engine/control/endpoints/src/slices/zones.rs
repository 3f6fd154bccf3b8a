//! How the cluster's processors spread over zones, and how many endpoints each zone should have for that.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use k8s_openapi::api::core::v1::Node;

/// The label of a Node that names its zone.
pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// A zone may have so much more traffic for each of its endpoints than the average.
const OVERLOAD_MAX: f64 = 0.2;

/// The share of each zone in the processors of the Nodes that take Pods; empty if that says nothing.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Zones(BTreeMap<String, f64>);

/// Endpoints of one zone.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Allocation {
    minimum: usize,
    /// Most of them.
    pub maximum: usize,
    /// As many as the zone has processors, at least the minimum.
    pub desired: f64,
}

/// Why zones cannot have endpoints of their own, in upstream's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ZonesError {
    /// Fewer than two zones, or a Node about which too little is known.
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    Unknown,
    /// Some zone would have none.
    #[error("Insufficient number of endpoints ({endpoints} endpoints, {zones} zones)")]
    Few { endpoints: usize, zones: usize },
    /// Some endpoint would have too much to do.
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold ({endpoints} endpoints, {zones} zones)"
    )]
    Overload { endpoints: usize, zones: usize },
    /// An endpoint is nowhere.
    #[error("One or more endpoints do not have a zone specified")]
    Nowhere,
}

/// The zone of a Node.
pub(crate) fn zone_of(node: &Node) -> Option<&str> {
    let zone = node.metadata.labels.as_ref()?.get(ZONE)?;
    Some(zone.as_str()).filter(|zone| !zone.is_empty())
}

/// Whether a Node is ready.
pub(crate) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().iter();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether a Node is set apart for the control plane. One that also takes Pods counts like any other.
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

/// What of a Node counts here: its zone and processors, in thousandths. `None` if it doesn't count.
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
    /// What these Nodes say.
    pub fn of<'n>(nodes: impl Iterator<Item = &'n Node>) -> Self {
        let mut by_zone: BTreeMap<String, i64> = BTreeMap::new();
        for (zone, milli) in nodes.filter_map(weight) {
            // One Node in the dark makes all shares wrong.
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

    /// How many of so many ready endpoints each zone should have.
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

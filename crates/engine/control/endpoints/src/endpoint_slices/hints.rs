//! Topology hints of endpoints, from `trafficDistribution` or the older topology-aware routing annotation.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForNode, ForZone};

use super::plan::Draft;
use super::zones::{Allocation, Zones, ZonesError};

/// The way in which hints are assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// No hints.
    Off,
    /// Each endpoint is hinted for its own zone.
    SameZone,
    /// Each endpoint is hinted for its own node, with its zone as the fallback.
    SameNode,
    /// Endpoints are distributed among zones in proportion to allocatable CPU.
    Auto,
}

/// Result of `Auto` mode for one IP family, reported in Events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HintsOutcome {
    /// `IPv4` or `IPv6`.
    pub family: String,
    /// Set if the slices already had hints.
    pub had_hints: bool,
    /// The reason that hints are disabled, if they are.
    pub refused: Option<ZonesError>,
}

/// Returns a Service's hint mode. The annotation overrides `trafficDistribution`, and its older name overrides its
/// newer one.
pub(super) fn mode(service: &Service) -> Mode {
    let annotations = service.metadata.annotations.as_ref();
    let annotation = |name: &str| annotations.and_then(|all| all.get(name));
    let asked = annotation("service.kubernetes.io/topology-aware-hints")
        .or_else(|| annotation("service.kubernetes.io/topology-mode"));
    if asked.is_some_and(|mode| mode == "Auto" || mode == "auto") {
        return Mode::Auto;
    }
    match service
        .spec
        .as_ref()
        .and_then(|spec| spec.traffic_distribution.as_deref())
    {
        Some("PreferClose" | "PreferSameZone") => Mode::SameZone,
        Some("PreferSameNode") => Mode::SameNode,
        _ => Mode::Off,
    }
}

/// Assigns hints to the endpoints of one IP family.
pub(super) fn assign(service: &Service, zones: &Zones, family: &str, drafts: &mut [Draft<'_>]) -> Option<HintsOutcome> {
    let mode = mode(service);
    if mode == Mode::Auto {
        let bases = drafts.iter().filter_map(|draft| draft.base);
        let had_hints = bases
            .flat_map(|base| base.endpoints.iter().flatten())
            .any(|endpoint| endpoint.hints.is_some());
        let refused = distribute(zones, drafts).err();
        if refused.is_some() {
            endpoints(drafts).for_each(|endpoint| endpoint.hints = None);
        }
        return Some(HintsOutcome {
            family: family.to_owned(),
            had_hints,
            refused,
        });
    }
    for endpoint in endpoints(drafts) {
        endpoint.hints = match mode {
            _ if !is_ready(endpoint) => None,
            Mode::SameZone => hints(endpoint.zone.as_deref(), None),
            Mode::SameNode => hints(endpoint.zone.as_deref(), endpoint.node_name.as_deref()),
            Mode::Off | Mode::Auto => None,
        };
    }
    None
}

fn endpoints<'d>(drafts: &'d mut [Draft<'_>]) -> impl Iterator<Item = &'d mut Endpoint> {
    drafts.iter_mut().flat_map(|draft| &mut draft.endpoints)
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true)
}

fn hints(zone: Option<&str>, node: Option<&str>) -> Option<EndpointHints> {
    let for_zones = zone.map(|name| vec![ForZone { name: name.to_owned() }]);
    let for_nodes = node.map(|name| vec![ForNode { name: name.to_owned() }]);
    (for_zones.is_some() || for_nodes.is_some()).then_some(EndpointHints { for_nodes, for_zones })
}

/// Distributes endpoints among zones. Unchanged slices keep their hints where possible.
fn distribute(zones: &Zones, drafts: &mut [Draft<'_>]) -> Result<(), ZonesError> {
    let ready = endpoints(drafts).filter(|endpoint| is_ready(endpoint)).count();
    let allocations = zones.allocations(ready)?;
    let mut given: BTreeMap<String, usize> = BTreeMap::new();
    let mut open = Vec::new();
    for draft in drafts {
        match kept(draft, &given, &allocations).filter(|_| !draft.is_changed) {
            Some(kept) => {
                for (zone, count) in kept {
                    *given.entry(zone).or_default() += count;
                }
            }
            None => open.extend(&mut draft.endpoints),
        }
    }
    for endpoint in &mut open {
        endpoint.hints = None;
        if is_ready(endpoint) {
            let zone = endpoint.zone.as_deref().ok_or(ZonesError::Nowhere)?;
            *given.entry(zone.to_owned()).or_default() += 1;
            endpoint.hints = hints(Some(zone), None);
        }
    }
    let (mut giving, mut receiving) = moves(&allocations, &given);
    for endpoint in open.into_iter().filter(|endpoint| is_ready(endpoint)) {
        let Some(left) = endpoint.zone.as_deref().and_then(|zone| giving.get_mut(zone)) else {
            continue;
        };
        if *left == 0 {
            continue;
        }
        let Some((zone, wanted)) = receiving.iter_mut().find(|(_, wanted)| **wanted > 0) else {
            break;
        };
        endpoint.hints = hints(Some(zone), None);
        *left -= 1;
        *wanted -= 1;
    }
    Ok(())
}

/// Counts a slice's hints by zone. Returns `None` if they must be reassigned.
fn kept(
    draft: &Draft<'_>,
    given: &BTreeMap<String, usize>,
    allocations: &BTreeMap<&str, Allocation>,
) -> Option<BTreeMap<String, usize>> {
    let mut kept: BTreeMap<String, usize> = BTreeMap::new();
    for endpoint in draft.endpoints.iter().filter(|endpoint| is_ready(endpoint)) {
        let zones = endpoint.hints.as_ref()?.for_zones.as_deref()?;
        if zones.is_empty() {
            return None;
        }
        for zone in zones {
            *kept.entry(zone.name.clone()).or_default() += 1;
        }
    }
    let fits = kept.iter().all(|(zone, count)| {
        let allocation = allocations.get(zone.as_str());
        allocation.is_some_and(|allocation| count + given.get(zone).copied().unwrap_or(0) <= allocation.maximum)
    });
    fits.then_some(kept)
}

type Moves<'z> = BTreeMap<&'z str, usize>;

/// Returns the number of endpoints that each zone gives away, and the number that each zone receives.
fn moves<'z>(allocations: &BTreeMap<&'z str, Allocation>, given: &BTreeMap<String, usize>) -> (Moves<'z>, Moves<'z>) {
    let (mut over, mut under): (Vec<(&str, f64)>, Vec<(&str, f64)>) = (Vec::new(), Vec::new());
    for (zone, allocation) in allocations {
        let surplus = given.get(*zone).copied().unwrap_or(0) as f64 - allocation.desired;
        if surplus > 0.0 {
            over.push((zone, surplus));
        } else if surplus < 0.0 {
            under.push((zone, -surplus));
        }
    }
    let (mut giving, mut receiving) = (Moves::new(), Moves::new());
    while let (Some(from), Some(to)) = (most(&mut over), most(&mut under)) {
        // Move an endpoint only if both imbalances are at least 0.5 and one of them is at least 1.
        if from.1 < 0.5 || to.1 < 0.5 || from.1 < 1.0 && to.1 < 1.0 {
            break;
        }
        from.1 -= 1.0;
        to.1 -= 1.0;
        *giving.entry(from.0).or_default() += 1;
        *receiving.entry(to.0).or_default() += 1;
    }
    (giving, receiving)
}

fn most<'m, 'z>(zones: &'m mut [(&'z str, f64)]) -> Option<&'m mut (&'z str, f64)> {
    zones.iter_mut().max_by(|a, b| a.1.total_cmp(&b.1))
}

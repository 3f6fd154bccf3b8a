//! Turns the devices that the search picked into each claim's `status.allocation`.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
    ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::allocator::{Allocator, Alternative, Failure};
use super::claims;
use super::search::Pick;

/// Returns one allocation for each claim of the allocator.
pub(super) fn allocations(
    allocator: &Allocator,
    picks: &[Pick<'_>],
    node: &str,
) -> Result<Vec<AllocationResult>, Failure> {
    let alternative = |pick: &Pick<'_>| &allocator.alternatives[pick.alternative];
    let of_claim = |(index, claim): (usize, &Arc<ResourceClaim>)| {
        let picks: Vec<&Pick<'_>> = picks.iter().filter(|pick| alternative(pick).claim == index).collect();
        let mut chosen: Vec<&Alternative> = picks.iter().map(|pick| alternative(pick)).collect();
        chosen.dedup_by(|a, b| a.name == b.name);
        let results = picks.iter().map(|pick| device_result(allocator, pick)).collect();
        let node_selector = node_selector(&picks, node).map_err(|error| {
            let name = claim.metadata.name.as_deref().unwrap_or_default();
            Failure::Error(format!("create NodeSelector for claim {name}: {error}"))
        })?;
        Ok(AllocationResult {
            allocation_timestamp: None,
            devices: Some(DeviceAllocationResult {
                config: non_empty(config(claim, &chosen)),
                results: non_empty(results),
            }),
            node_selector,
        })
    };
    allocator.claims.iter().enumerate().map(of_claim).collect()
}

fn non_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Derives a UUID for a share with FNV-1a. A request gets a device at most once, and each allocation starts from a new
/// version of the claim.
fn share_id(claim: &ResourceClaim, request: &str, device_id: &str) -> String {
    let version = claim.metadata.resource_version.as_deref().unwrap_or_default();
    let text = format!("{version} {request} {device_id} {}", claims::uid_of(claim));
    let hash = text
        .bytes()
        .fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128, |hash, byte| {
            (hash ^ u128::from(byte)).wrapping_mul((1 << 88) + 0x13b)
        });
    let hex = format!("{hash:032x}");
    format!(
        "{}-{}-4{}-8{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..]
    )
}

fn device_result(allocator: &Allocator, pick: &Pick<'_>) -> DeviceRequestAllocationResult {
    let (alternative, device) = (&allocator.alternatives[pick.alternative], pick.device.device);
    let (claim, share) = (&allocator.claims[alternative.claim], pick.share.as_ref());
    let conditions =
        |list: Option<Vec<String>>| list.filter(|_| allocator.gates.binding_conditions).and_then(non_empty);
    let slice = &pick.device.slice.object.spec;
    DeviceRequestAllocationResult {
        request: alternative.name.clone(),
        driver: slice.driver.clone(),
        pool: slice.pool.name.clone(),
        device: device.name.clone(),
        admin_access: alternative.admin_access.then_some(true),
        tolerations: non_empty(alternative.tolerations.clone()),
        share_id: share.map(|_| share_id(claim, &alternative.name, pick.device.id())),
        consumed_capacity: share.filter(|share| !share.is_empty()).map(|share| {
            share
                .iter()
                .map(|(name, amount)| (name.clone(), Quantity(amount.to_string())))
                .collect()
        }),
        binding_conditions: conditions(device.binding_conditions.clone()),
        binding_failure_conditions: conditions(device.binding_failure_conditions.clone()),
        skip_node_operations: None,
    }
}

/// Returns the configuration of each class in use, then the claim's own entries that apply to a chosen alternative.
fn config(claim: &ResourceClaim, chosen: &[&Alternative]) -> Vec<DeviceAllocationConfiguration> {
    let mut all = Vec::new();
    for (at, first) in chosen.iter().enumerate() {
        let same_class = |other: &&&Alternative| Arc::ptr_eq(&other.class, &first.class);
        if chosen[..at].iter().any(|other| same_class(&other)) {
            continue;
        }
        let requests: Vec<String> = chosen.iter().filter(same_class).map(|user| user.name.clone()).collect();
        let entries = first.class.object.spec.iter().flat_map(|spec| &spec.config).flatten();
        all.extend(entries.map(|entry| DeviceAllocationConfiguration {
            source: "FromClass".to_owned(),
            requests: Some(requests.clone()),
            opaque: entry.opaque.clone(),
        }));
    }
    for entry in claims::devices(claim)
        .into_iter()
        .flat_map(|spec| &spec.config)
        .flatten()
    {
        let requests = entry.requests.clone().and_then(non_empty);
        if requests.is_none()
            || chosen
                .iter()
                .any(|alternative| alternative.is_among(requests.as_deref()))
        {
            all.push(DeviceAllocationConfiguration {
                source: "FromClaim".to_owned(),
                requests,
                opaque: entry.opaque.clone(),
            });
        }
    }
    all
}

/// Returns the selector of the nodes that reach all picked devices, or `None` if every node does.
fn node_selector(picks: &[&Pick<'_>], node: &str) -> Result<Option<NodeSelector>, String> {
    let (mut fields, mut expressions) = (Vec::new(), Vec::new());
    let is_local =
        |pick: &&Pick<'_>| pick.device.node_selection().0.is_some() || pick.device.device.binds_to_node == Some(true);
    if picks.iter().any(is_local) {
        fields.push(NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.to_owned()]),
        });
    } else {
        for selector in picks.iter().filter_map(|pick| pick.device.node_selection().1) {
            let [term] = selector.node_selector_terms.as_slice() else {
                let terms = selector.node_selector_terms.len();
                return Err(format!("unsupported ResourceSlice.NodeSelector with {terms} terms"));
            };
            add_missing(&mut fields, term.match_fields.as_deref());
            add_missing(&mut expressions, term.match_expressions.as_deref());
        }
    }
    let term = NodeSelectorTerm {
        match_fields: non_empty(fields),
        match_expressions: non_empty(expressions),
    };
    Ok((term != NodeSelectorTerm::default()).then(|| NodeSelector {
        node_selector_terms: vec![term],
    }))
}

fn add_missing(to: &mut Vec<NodeSelectorRequirement>, from: Option<&[NodeSelectorRequirement]>) {
    fn identity(requirement: &NodeSelectorRequirement) -> (&str, &str, BTreeSet<&String>) {
        (
            &requirement.key,
            &requirement.operator,
            requirement.values.iter().flatten().collect(),
        )
    }
    for requirement in from.unwrap_or_default() {
        if !to.iter().any(|known| identity(known) == identity(requirement)) {
            to.push(requirement.clone());
        }
    }
}

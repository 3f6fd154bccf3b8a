//! Node allocatable: capacity minus reservations and eviction thresholds.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::Node;

use crate::requests::{is_extended, read};

/// Returns node allocatable: `capacity` minus the system and kubelet reservations (`reserved`) and the hard eviction
/// thresholds (`kept`). Huge pages are subtracted from memory.
pub fn allocatable(capacity: &Amounts, reserved: &Amounts, kept: &Amounts) -> Amounts {
    let mut taken = reserved.clone();
    amounts::add(&mut taken, kept);
    let mut left = less(capacity, &taken);
    for (name, pages) in capacity {
        if name.starts_with("hugepages-")
            && let Some(memory) = left.get_mut("memory")
        {
            *memory = difference(*memory, *pages);
        }
    }
    left
}

/// Returns the entries of the Node's `status.allocatable` that the kubelet has to write; `None` removes one.
///
/// `own` is the allocatable of the host and its device plugins. Any other extended resource is allocatable in the
/// amount advertised in `status.capacity`.
pub fn allocatable_changes(node: &Node, own: &Amounts) -> BTreeMap<String, Option<Quantity>> {
    let status = node.status.as_ref();
    let current = read(status.and_then(|status| status.allocatable.as_ref()));
    let mut desired = read(status.and_then(|status| status.capacity.as_ref()));
    desired.retain(|name, _| is_extended(name));
    desired.extend(own.clone());
    let removed = current
        .keys()
        .filter(|name| is_extended(name) && !desired.contains_key(*name));
    let mut changes: BTreeMap<_, _> = removed.map(|name| (name.clone(), None)).collect();
    desired.retain(|name, amount| current.get(name) != Some(&*amount));
    changes.extend(desired.into_iter().map(|(name, amount)| (name, Some(amount))));
    changes
}

/// Subtracts `taken` from `amounts` per resource, saturating at zero.
pub(crate) fn less(amounts: &Amounts, taken: &Amounts) -> Amounts {
    let rest = |(name, amount): (&String, &Quantity)| {
        let taken = taken.get(name).copied().unwrap_or(Quantity::ZERO);
        (name.clone(), difference(*amount, taken))
    };
    amounts.iter().map(rest).collect()
}

fn difference(amount: Quantity, taken: Quantity) -> Quantity {
    if taken >= amount {
        return Quantity::whole(0);
    }
    if taken <= Quantity::ZERO {
        return amount;
    }
    // `taken` is positive here, so prefixing a minus sign gives a valid quantity.
    Quantity::parse(&format!("-{taken}")).map_or(amount, |negative| amount.plus(negative))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(amounts: Value) -> Amounts {
        amounts::read(&amounts)
    }

    #[test]
    fn advertised_extended_resources_become_allocatable() {
        let node = json!({"status": {
            "capacity": {"cpu": "4", "a.io/new": "3", "a.io/grown": "5", "a.io/same": "1k", "a.io/device": "2"},
            "allocatable": {"cpu": "3000m", "a.io/grown": "4", "a.io/same": "1000", "a.io/device": "1", "a.io/gone": "1"},
        }});
        let own = read(json!({"cpu": "3", "a.io/device": "1"}));
        let changes = allocatable_changes(&serde_json::from_value(node).unwrap(), &own);
        let expected = [("a.io/gone", None), ("a.io/grown", Some(5)), ("a.io/new", Some(3))];
        let expected = expected.map(|(name, count)| (name.to_owned(), count.map(Quantity::whole)));
        assert_eq!(changes, BTreeMap::from(expected));
    }

    #[test]
    fn reservations_are_subtracted_from_capacity() {
        let capacity = read(
            json!({"cpu": "4", "memory": "8388608Ki", "hugepages-2Mi": "1Gi", "pods": "110",
            "ephemeral-storage": "100Gi"}),
        );
        let reserved = read(json!({"cpu": "250m", "memory": "512Mi"}));
        let kept = read(json!({"memory": "100Mi", "ephemeral-storage": "10Gi", "pods": "200"}));
        let left = allocatable(&capacity, &reserved, &kept);
        assert_eq!(
            Value::Object(amounts::written(&left)),
            json!({"cpu": "3750m", "memory": "6556Mi", "hugepages-2Mi": "1Gi", "pods": "0", "ephemeral-storage": "90Gi"})
        );
    }
}

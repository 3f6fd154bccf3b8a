//! The choice of the kept images that give way to the claims of a node.

use std::collections::BTreeSet;

use engenho_volume_api::{DeletedClaim, Volume};

/// Returns the oldest kept images on `node` that must go so that its live volumes can be filled.
///
/// A claim with the name of a deleted one is most likely empty, and waits to be replaced. So its size does not count
/// against its predecessor, which gives way only when the disk fills.
pub(super) fn in_the_way<'a>(
    node: &str,
    capacity_bytes: u64,
    volumes: &[&Volume],
    deleted: &[&'a DeletedClaim],
) -> Vec<&'a str> {
    let names = BTreeSet::from_iter(deleted.iter().map(|one| one.name()));
    let is_live = |volume: &&&Volume| !names.contains(volume.name()) && volume.replica_nodes().contains(&node);
    let live = Vec::from_iter(volumes.iter().filter(is_live));
    let used_bytes = |one: &DeletedClaim| one.status.nodes.get(node).map_or(0, |copy| copy.used_bytes);
    let mut kept = deleted.to_vec();
    kept.retain(|one| one.spec.path.is_none() && !one.is_erasing() && one.spec.nodes.contains(node));
    kept.sort_by_key(|one| one.spec.deleted_ms);
    let sizes = live.iter().map(|volume| volume.spec.size_bytes);
    let mut needed_bytes = sizes
        .chain(kept.iter().map(|one| used_bytes(one)))
        .fold(0, u64::saturating_add);
    let mut chosen = Vec::new();
    for one in kept {
        if needed_bytes <= capacity_bytes {
            break;
        }
        let successors = live.iter().filter(|volume| {
            let (new, old) = (volume.spec.claim.as_ref(), &one.spec.claim);
            new.is_some_and(|new| (&new.namespace, &new.name) == (&old.namespace, &old.name))
        });
        let exempt_bytes: u64 = successors.map(|volume| volume.spec.size_bytes).sum();
        if needed_bytes.saturating_sub(exempt_bytes) > capacity_bytes && used_bytes(one) > 0 {
            needed_bytes = needed_bytes.saturating_sub(used_bytes(one));
            chosen.push(one.name());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn oldest_images_give_way_until_the_claims_fit() {
        let deleted = [("new", 2), ("old", 1)].map(|(name, at)| -> DeletedClaim {
            let spec = json!({"claim": {"name": name}, "nodes": ["n1"], "deletedMs": at});
            let status = json!({"nodes": {"n1": {"usedBytes": 30}}});
            from_value(json!({"metadata": {"name": name}, "spec": spec, "status": status})).unwrap()
        });
        for (claim, size_bytes, expected) in [
            ("other", 40, vec![]),
            ("other", 41, vec!["old"]),
            ("other", 71, vec!["old", "new"]),
            ("new", 71, vec!["old"]),
        ] {
            let spec = json!({"sizeBytes": size_bytes, "claim": {"name": claim}, "record": {"replicas": {"n1": {}}}});
            let live: Volume = from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap();
            assert_eq!(in_the_way("n1", 100, &[&live], &deleted.each_ref()), expected);
            assert!(in_the_way("n2", 1, &[&live], &deleted.each_ref()).is_empty());
        }
    }
}

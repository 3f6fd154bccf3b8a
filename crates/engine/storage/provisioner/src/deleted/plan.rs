//! The choice of the kept images that give way to the claims of a node.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_volume_api::{DeletedClaim, Volume};
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};

/// Returns whether kept data may be erased for a claim. By deleting a claim, a namespace gives up the data for its own
/// claims, and not for those of others.
pub(crate) fn gives_way(deleted: &DeletedClaim, is_own_claim: bool, now_ms: u64) -> bool {
    let age = Duration::from_millis(now_ms.saturating_sub(deleted.spec.deleted_ms));
    let consent = if is_own_claim { Consent::Named } else { Consent::Implied };
    disposal::decide(Copies::Last, Custody::Kept(age), consent) == Verdict::Destroy
}

/// Returns whether a volume is of the namespace of kept data, and may have been admitted into that data's space.
fn is_successor(volume: &Volume, deleted: &DeletedClaim) -> bool {
    let claim = volume.spec.claim.as_ref();
    let created = volume.metadata.creation_timestamp.as_ref();
    claim.is_some_and(|claim| claim.namespace == deleted.spec.claim.namespace)
        && created.is_none_or(|created| created.0.as_second().unsigned_abs() >= deleted.spec.deleted_ms / 1000)
}

/// Returns whether erasing the data frees its space. Snapshots that outlive their claim still need most of the image.
pub(crate) fn frees_space(volume: &Volume) -> bool {
    let kept = volume.kept_snapshots();
    volume.spec.snapshots.keys().all(|id| kept.contains_key(id))
}

/// Returns the kept images on `node` that must go so that its live volumes can be filled. `capacity_bytes` is
/// without the space of snapshots.
///
/// A claim with the name of a deleted one is most likely empty, and waits to be replaced. So its size does not count:
/// kept data gives way to it only when the disk fills.
pub(super) fn in_the_way<'a>(
    node: &str,
    capacity_bytes: u64,
    volumes: &[&Volume],
    deleted: &[&'a DeletedClaim],
    now_ms: u64,
) -> Vec<&'a str> {
    let names = BTreeSet::from_iter(deleted.iter().map(|one| one.name()));
    let mut kept = deleted.to_vec();
    kept.retain(|one| one.spec.path.is_none() && !one.is_erasing() && one.spec.nodes.contains(node));
    let claims = BTreeSet::from_iter(kept.iter().map(|one| (&one.spec.claim.namespace, &one.spec.claim.name)));
    let counts = |volume: &&&Volume| {
        let claim = volume.spec.claim.as_ref();
        !names.contains(volume.name())
            && !volume.is_deleted()
            && volume.replica_nodes().contains(&node)
            && claim.is_none_or(|claim| !claims.contains(&(&claim.namespace, &claim.name)))
    };
    let promised = volumes.iter().filter(counts).map(|volume| volume.spec.size_bytes);
    let used_bytes = |one: &DeletedClaim| one.status.nodes.get(node).map_or(0, |copy| copy.used_bytes);
    let snapshot_bytes = |one: &DeletedClaim| one.status.nodes.get(node).map_or(0, |copy| copy.snapshot_bytes);
    let data = kept
        .iter()
        .map(|one| used_bytes(one).saturating_sub(snapshot_bytes(one)));
    let mut needed_bytes = promised.chain(data).fold(0, u64::saturating_add);
    let mut chosen = Vec::new();
    let sizes = Vec::from_iter(kept.iter().map(|one| (*one, used_bytes(one))));
    for one in DeletedClaim::yield_order(&sizes).into_iter().map(|index| kept[index]) {
        let has_successor = || volumes.iter().filter(counts).any(|volume| is_successor(volume, one));
        if needed_bytes > capacity_bytes && used_bytes(one) > 0 && gives_way(one, has_successor(), now_ms) {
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
            ("new", 71, vec![]),
        ] {
            let spec = json!({"sizeBytes": size_bytes, "claim": {"name": claim}, "record": {"replicas": {"n1": {}}}});
            let live: Volume = from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap();
            assert_eq!(in_the_way("n1", 100, &[&live], &deleted.each_ref(), 0), expected);
            assert!(in_the_way("n2", 1, &[&live], &deleted.each_ref(), 0).is_empty());
        }
    }

    #[test]
    fn namespace_that_keeps_the_most_gives_way_first_but_only_after_a_day() {
        let deleted =
            [("a", "shop", 1), ("b", "hog", 2), ("c", "hog", 3)].map(|(name, namespace, at)| -> DeletedClaim {
                let spec = json!({"claim": {"namespace": namespace}, "nodes": ["n1"], "deletedMs": at});
                let status = json!({"nodes": {"n1": {"usedBytes": 30}}});
                from_value(json!({"metadata": {"name": name}, "spec": spec, "status": status})).unwrap()
            });
        assert_eq!(in_the_way("n1", 80, &[], &deleted.each_ref(), 25 * 3_600_000), ["b"]);
        let spec =
            json!({"sizeBytes": 50, "claim": {"namespace": "shop", "name": "new"}, "record": {"replicas": {"n1": {}}}});
        let live: Volume = from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap();
        assert_eq!(in_the_way("n1", 80, &[&live], &deleted.each_ref(), 3_600_000), ["a"]);
    }
}

//! The period for which deleted claims are kept, the order in which they give way, and the stored form of a DeletedClaim.

use engenho_volume_api::{DeletedClaim, former_claims, record_former_claims};
use serde_json::json;

#[test]
fn period_is_a_duration_days_or_a_switch() {
    for (text, hours) in [
        ("24h", 24),
        ("7d", 168),
        (" True", 24),
        ("off", 0),
        ("0", 0),
        ("120m", 2),
    ] {
        assert_eq!(DeletedClaim::parse_period(text), Some(hours * 3_600_000), "{text}");
    }
    for text in ["", "24", "-1h", "366d", "1w", "d", "99999999999999999d"] {
        assert_eq!(DeletedClaim::parse_period(text), None, "{text}");
    }
}

fn kept(namespace: &str, deleted_ms: usize, is_protected: bool) -> DeletedClaim {
    let spec = json!({"claim": {"namespace": namespace}, "deletedMs": deleted_ms, "protected": is_protected});
    serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
}

#[test]
fn protected_data_counts_for_its_namespace_and_gives_way_last() {
    let entries = [
        (&kept("shop", 1, false), 5),
        (&kept("hog", 2, true), 9),
        (&kept("hog", 3, false), 1),
    ];
    assert_eq!(DeletedClaim::yield_order(&entries), [2, 0, 1]);
}

proptest::proptest! {
    #[test]
    fn namespace_loses_its_oldest_data_only_while_it_keeps_the_most(
        sizes in proptest::collection::vec(("[abc]", 0..20_u64), 0..10),
    ) {
        let all = Vec::from_iter(sizes.iter().enumerate().map(|(at, (namespace, _))| kept(namespace, at, false)));
        let mut left = DeletedClaim::yield_order(&Vec::from_iter(all.iter().zip(sizes.iter().map(|it| it.1))));
        assert_eq!(left.len(), all.len());
        while let Some(&next) = left.first() {
            let of = |namespace: &str| Vec::from_iter(left.iter().copied().filter(|at| sizes[*at].0 == namespace));
            let total = |namespace: &str| of(namespace).iter().map(|at| sizes[*at].1).sum::<u64>();
            assert!(["a", "b", "c"].iter().all(|other| total(other) <= total(&sizes[next].0)));
            assert_eq!(of(&sizes[next].0).iter().min(), Some(&next));
            left.remove(0);
        }
    }

    #[test]
    fn period_is_at_most_a_year(text in "[-+0-9.]{0,22}[dhms]?|\\PC{0,12}") {
        assert!(DeletedClaim::parse_period(&text).is_none_or(|ms| ms <= 365 * 86_400_000));
    }
}

/// Later releases must read this object, so only add to it.
#[test]
fn stored_deleted_claim_loses_no_field() {
    let copy = json!({"isPresent": true, "isAbsent": true, "usedBytes": 1, "isBesideImages": true, "mustYield": true,
        "snapshotBytes": 1, "problem": "p"});
    let stored = json!({
        "metadata": {"name": "pvc-1"},
        "spec": {
            "claim": {"namespace": "shop", "name": "data", "uid": "u"}, "path": "/v/pvc-1", "nodes": ["n1"],
            "deletedMs": 1, "expires": "2027-01-01T00:00:00Z", "protected": true, "incarnation": "i",
            "persistentVolume": {"spec": {"local": {"path": "/v/pvc-1"}}}, "template": {"spec": {"volumeMode": "Block"}},
            "restore": {"namespace": "shop", "name": "data", "replaces": "v", "deletePods": true},
        },
        "status": {"state": "Kept", "message": "m", "nodes": {"n1": copy}},
    });
    let deleted: DeletedClaim = serde_json::from_value(stored.clone()).unwrap();
    super::assert_kept(&stored, &json!(deleted), "");
}

#[test]
fn volume_remembers_its_latest_former_claims_and_the_first() {
    let mut volume = Default::default();
    record_former_claims(&Default::default(), &mut volume);
    assert_eq!(volume.metadata.annotations, None);
    for uid in 0..20 {
        let mut old = std::mem::take(&mut volume);
        old.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = Some(uid.to_string());
        record_former_claims(&old, &mut volume);
    }
    assert_eq!(
        former_claims(&volume),
        Vec::from_iter((5..20).rev().chain([0]).map(|uid| uid.to_string()))
    );
}

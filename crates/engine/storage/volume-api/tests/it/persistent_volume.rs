//! The identity of a PersistentVolume's data.

use engenho_volume_api::{former_claims, record_former_claims};
use serde_json::{from_value, json};

#[test]
fn data_keeps_its_identity_through_any_number_of_moves() {
    let mut metadata = json!({});
    for uid in (0..32).map(|uid| uid.to_string()) {
        let old = from_value(json!({"metadata": metadata, "spec": {"claimRef": {"uid": uid}}})).unwrap();
        let mut new = from_value(json!({"metadata": {}})).unwrap();
        record_former_claims(&old, &mut new);
        let uids = former_claims(&new);
        assert_eq!((uids[0], uids[uids.len() - 1]), (uid.as_str(), "0"));
        assert!(uids.len() <= 16);
        metadata = json!(new.metadata);
    }
}

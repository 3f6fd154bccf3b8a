//! Properties of parsers and proofs.

use engenho_tameshi::tree::{self, Hash, Tree};
use engenho_tameshi::{Attachments, Export, ReceiptProof, cosigning};
use proptest::prelude::*;
use serde_json::json;

fn proof(images: &[String]) -> String {
    let workload = json!({"kind": "Pod", "namespace": "a", "name": "b", "uid": "c"});
    let hash = Hash([1; 32]);
    let spec = json!({
        "workload": workload, "admittedAt": "", "user": "ana", "images": images, "podSpecHash": hash, "verdicts": [],
    });
    json!({"spec": spec, "status": {"block": 1, "index": 0, "path": [hash]}}).to_string()
}

proptest! {
    #[test]
    fn parsers_take_memory_in_proportion_to_their_input(
        start in prop::sample::select(vec!["", r#"{"blocks":["#, r#"{"attachments":{"cosigned":["#]),
        piece in r#"\{\},|"",|\[|0,|\PC{1,8}"#,
        count in 0..5000_usize,
    ) {
        let text = format!("{start}{}", piece.repeat(count));
        let peak = allocation_counter::measure(|| {
            assert!(Export::from_json(text.as_bytes()).is_err());
            let _ = (serde_json::from_str::<Attachments>(&text), cosigning::witness_key(&text));
        });
        prop_assert!(peak.bytes_max < 40 * text.len() as u64 + 8192, "{}", peak.bytes_max);
    }

    #[test]
    fn changed_receipt_has_another_root(images in prop::collection::vec(".{0,9}", 0..4), at: usize, byte: u8) {
        let mut text = proof(&images).into_bytes();
        let original: ReceiptProof = serde_json::from_slice(&text).unwrap();
        let at = at % text.len();
        text[at] = byte;
        if let Ok(changed) = serde_json::from_slice::<ReceiptProof>(&text) {
            prop_assert_eq!(changed.spec == original.spec, changed.spec.root() == original.spec.root());
        }
    }

    #[test]
    fn path_with_any_index_and_count_proves_no_foreign_leaf(index: usize, count: usize, leaves in 1..9_u8) {
        let tree = Tree::new((0..leaves).map(|leaf| Hash([leaf; 32])));
        for (index, count) in [(index, count), (index % 9, count % 9)] {
            prop_assert_ne!(tree::root_from(Hash([9; 32]), index, count, &tree.path(0)), Some(tree.root()));
        }
    }
}

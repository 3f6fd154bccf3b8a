//! The Merkle tree and its paths.

use engenho_tameshi::tree::{Hash, Tree, root_from};

#[test]
fn an_odd_node_moves_up_unchanged() {
    let hash = |parts: &[&[u8]]| *blake3::hash(&parts.concat()).as_bytes();
    let [a, b, c] = [1, 2, 3].map(|byte| hash(&[&[0], &[byte; 32]]));
    let root = hash(&[&[1], &hash(&[&[1], &a, &b]), &c]);
    assert_eq!(Tree::new([1, 2, 3].map(|byte| Hash([byte; 32]))).root().0, root);
}

#[test]
fn a_path_proves_only_its_own_leaf_and_position() {
    for count in 1..20_usize {
        let tree = Tree::new((0..count).map(|at| Hash::of_json(&at)));
        for (at, claimed) in (0..count).flat_map(|at| (0..=count).map(move |claimed| (at, claimed))) {
            let proves =
                |leaf: usize, index| root_from(Hash::of_json(&leaf), index, count, &tree.path(at)) == Some(tree.root());
            assert_eq!(
                (proves(claimed, at), proves(at, claimed)),
                (at == claimed, at == claimed)
            );
        }
    }
}

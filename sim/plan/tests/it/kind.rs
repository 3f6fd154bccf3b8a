//! The list of fault kinds.

use sim_plan::KINDS;

#[test]
fn kinds_are_sorted_and_unique() {
    assert!(KINDS.is_sorted());
    assert!(KINDS.windows(2).all(|pair| pair[0] != pair[1]));
}

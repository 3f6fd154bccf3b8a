//! Which receipts are deleted when there are too many.

use engenho_tameshi::retention::{Stored, surplus};
use proptest::prelude::*;

const COUNT_MAX: usize = 10_000;
const QUOTA_DIVISOR: u64 = 8;

fn stored<'a>(receipts: impl IntoIterator<Item = (&'a str, u64)>) -> Vec<Stored<'a>> {
    let stored = |((namespace, bytes), revision)| Stored {
        namespace,
        revision,
        bytes,
    };
    receipts.into_iter().zip(1..).map(stored).collect()
}

#[test]
fn namespace_displaces_only_its_own_oldest_receipts() {
    let many = stored([("quiet", 900)].into_iter().chain(vec![("busy", 900); COUNT_MAX + 1]));
    assert_eq!(surplus(&many, None), [1, 2]);
    assert!(surplus(&many[..COUNT_MAX], None).is_empty());
    let large = stored([("quiet", 900), ("busy", 1 << 20), ("busy", 1 << 20), ("busy", 900)]);
    assert_eq!(surplus(&large, Some(4 << 20)), [1, 2]);
}

proptest! {
    #[test]
    fn rest_fits_and_a_fair_share_is_kept(receipts in prop::collection::vec((0..4_usize, 1..500_u64), 0..60)) {
        let receipts = stored(receipts.into_iter().map(|(at, bytes)| (["a", "b", "c", "d"][at], bytes)));
        let (limit, gone) = (4000, surplus(&receipts, Some(4000 * QUOTA_DIVISOR)));
        let rest = (0..receipts.len()).filter(|at| !gone.contains(at));
        prop_assert!(rest.map(|at| receipts[at].bytes).sum::<u64>() <= limit);
        for at in gone {
            let same = receipts.iter().filter(|other| other.namespace == receipts[at].namespace);
            prop_assert!(same.map(|other| other.bytes).sum::<u64>() > limit / 4);
        }
    }
}

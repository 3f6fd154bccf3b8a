//! The random number generator.

use sim_plan::Rng;

#[test]
fn output_for_a_seed_is_stable() {
    let mut rng = Rng::new(42);
    let first: Vec<_> = (0..3).map(|_| rng.bits()).collect();
    assert_eq!(first, [0x15780b2e0c2ec716, 0x6104d9866d113a7e, 0xae17533239e499a1]);
    assert!((0..1000).all(|_| rng.below(7) < 7));
    assert!((0..1000).all(|_| (3..=5).contains(&rng.between(3, 5))));
    assert_eq!(rng.pick::<u8>(&[]), None);
}

//! Random plans with machines behind NAT.

use sim_plan::random::RELAY_SEEDS;

#[test]
fn only_relay_seeds_have_a_layout_and_their_plans_are_valid() {
    assert_eq!(sim_plan::random(RELAY_SEEDS.start - 1).layout(), None);
    for plan in RELAY_SEEDS.take(1_000).map(sim_plan::random) {
        assert_eq!(sim_plan::rules::check(&plan), Ok(()), "{plan}");
        assert_eq!(plan.layout().unwrap().sites.len(), plan.machines.len());
    }
}

//! Random plans with hung disks.

use std::collections::BTreeSet;

use sim_plan::random::{HEALTH_SEEDS, random};

#[test]
fn only_health_seeds_have_health_faults_and_their_plans_are_valid() {
    assert!(random(HEALTH_SEEDS.start - 1).health().faults.is_empty());
    let mut kinds = BTreeSet::new();
    for plan in HEALTH_SEEDS.take(1_000).map(random) {
        assert_eq!(sim_plan::rules::check(&plan), Ok(()), "{plan}");
        let faults = plan.health().faults;
        assert!(faults.is_sorted_by_key(|(at_ms, _)| *at_ms), "{plan}");
        assert!(faults.last().unwrap().0 < plan.faults_end_ms, "{plan}");
        kinds.extend(faults.iter().map(|(_, fault)| fault.kind()));
    }
    assert_eq!(kinds, ["drop-probes", "hang", "hang-ends", "hang-leader"].into());
}

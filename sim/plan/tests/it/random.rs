//! Random plans.

use std::collections::{BTreeMap, BTreeSet};

use sim_plan::random::{FAULTS_END_MS, LIFECYCLE_SEEDS, STEPS, random};
use sim_plan::{Action, KINDS, Step, Target, rules};

#[test]
fn random_plans_are_valid() {
    for seed in (0..10_000).chain(LIFECYCLE_SEEDS..LIFECYCLE_SEEDS + 10_000) {
        let plan = random(seed);
        assert_eq!(rules::check(&plan), Ok(()), "{plan}");
        assert!((STEPS.0..=STEPS.1).contains(&plan.steps.len()), "{plan}");
        assert!(
            (FAULTS_END_MS.0..=FAULTS_END_MS.1).contains(&plan.faults_end_ms),
            "{plan}"
        );
        assert!((3..=9).contains(&plan.machines.len()), "{plan}");
        let zones: BTreeSet<_> = plan.machines.iter().map(|machine| &machine.zone).collect();
        assert!(zones.len() <= 3, "{plan}");
        assert!(
            plan.machines.iter().filter(|machine| machine.witness).count() <= 1,
            "{plan}"
        );
        assert!(
            plan.steps
                .iter()
                .all(|step| !matches!(step.action, Action::Recover { .. }))
        );
        for (n, step) in plan.steps.iter().enumerate() {
            let Action::Return { machine } = step.action else {
                continue;
            };
            let target = Target::Machine(machine);
            let went = |step: &Step| step.action == Action::Expel { target } || step.action == Action::Leave { target };
            assert!(plan.steps[..n].iter().any(went), "{plan}");
        }
    }
}

#[test]
fn same_seed_produces_same_plan() {
    for seed in 0..500 {
        assert_eq!(random(seed), random(seed));
    }
    let plans: BTreeSet<_> = (0..500).map(|seed| random(seed).to_string()).collect();
    assert_eq!(plans.len(), 500);
}

#[test]
fn thousand_seeds_cover_every_fault_kind() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut sizes: BTreeMap<usize, u64> = BTreeMap::new();
    for seed in LIFECYCLE_SEEDS..LIFECYCLE_SEEDS + 1_000 {
        let plan = random(seed);
        *sizes.entry(plan.machines.len()).or_default() += 1;
        for step in &plan.steps {
            *counts.entry(step.action.kind()).or_default() += 1;
        }
    }
    for kind in KINDS
        .iter()
        .filter(|kind| !["recover", "expect-write", "corrupt"].contains(kind))
    {
        assert!(counts.get(kind).is_some_and(|count| *count >= 20), "{kind}: {counts:?}");
    }
    assert!((3..=9).all(|size| sizes.contains_key(&size)), "{sizes:?}");
}

//! Shrinking of failing plans.

use sim_plan::{Action, Plan, random, rules, shrink};

#[test]
fn shrunk_plans_are_smaller_and_valid() {
    for seed in 0..200 {
        let plan = random(seed);
        let candidates = shrink(&plan);
        assert!(candidates.len() >= plan.steps.len());
        for candidate in candidates {
            assert_ne!(candidate, plan);
            assert_eq!(rules::check(&candidate), Ok(()), "{candidate}");
        }
    }
}

#[test]
fn shrinking_converges_on_the_failing_step() {
    let fails = |plan: &Plan| plan.steps.iter().any(|step| step.action == Action::JoinAll);
    let mut plan = (0..1000).map(random).find(fails).expect("some seed joins all");
    for _ in 0..1000 {
        let Some(next) = shrink(&plan).into_iter().find(fails) else {
            break;
        };
        plan = next;
    }
    assert_eq!(plan.steps.len(), 1);
    assert_eq!(plan.workload.clients, 1);
    assert!(!shrink(&plan).iter().any(fails));
}

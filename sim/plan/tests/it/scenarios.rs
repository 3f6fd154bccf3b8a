//! The named scenarios.

use std::collections::BTreeSet;

use sim_plan::scenarios::{PROBLEMS, UNCOVERED, scenario, scenarios};
use sim_plan::{Plan, rules};

#[test]
fn every_known_problem_has_a_scenario_or_a_reason() {
    let covered: BTreeSet<u8> = scenarios().iter().flat_map(|s| s.problems).copied().collect();
    let reasons: BTreeSet<u8> = UNCOVERED.iter().map(|(problem, _)| *problem).collect();
    assert!(covered.is_disjoint(&reasons));
    let all: BTreeSet<u8> = covered.union(&reasons).copied().collect();
    assert_eq!(all, (1..=PROBLEMS).collect());
}

#[test]
fn scenarios_are_unique_sorted_and_described() {
    let names: Vec<_> = scenarios().iter().map(|s| s.name).collect();
    assert!(names.windows(2).all(|pair| pair[0] < pair[1]), "{names:?}");
    for s in scenarios() {
        assert!(
            s.name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-'),
            "{}",
            s.name
        );
        assert!(
            !s.description.is_empty() && s.problems.is_empty() == s.issues.is_empty(),
            "{}",
            s.name
        );
        assert!(scenario(s.name).is_some());
    }
    assert!(scenario("no-such").is_none());
}

#[test]
fn scenario_plans_are_valid_and_deterministic() {
    for s in scenarios() {
        let plans: BTreeSet<_> = (0..100)
            .map(|seed| {
                let plan = (s.plan)(seed);
                assert_eq!((plan.name.as_str(), plan.seed), (s.name, seed));
                assert_eq!(rules::check(&plan), Ok(()), "{plan}");
                assert_eq!(plan, (s.plan)(seed));
                // The planner waits a minute before it moves a vote for its links.
                assert!(
                    plan.faults_end_ms <= 60_000 || s.name == "relay-stops-mattering",
                    "{plan}"
                );
                format!("{:?}", Plan { seed: 0, ..plan })
            })
            .collect();
        assert!(plans.len() > 90, "{}: {} different plans", s.name, plans.len());
    }
}

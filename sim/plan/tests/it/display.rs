//! The text form of plans.

use sim_plan::{Action, DiskFate, Step, Target};

#[test]
fn plan_prints_one_line_per_step() {
    let step = Step {
        at_ms: 12_340,
        action: Action::CrashMany {
            targets: vec![Target::Leader, Target::Follower(1), Target::Machine(3)],
            disk: DiskFate::Torn,
        },
    };
    assert_eq!(step.to_string(), "   12.340 crash leader follower:1 m3 disk torn");
    let groups = vec![vec![0, 1], vec![2]];
    assert_eq!(Action::Partition { groups }.to_string(), "partition m0 m1 | m2");
    for seed in 0..200 {
        let plan = sim_plan::random(seed);
        let text = plan.to_string();
        let lines = text.lines().count();
        assert_eq!(lines, 6 + plan.machines.len() + plan.steps.len(), "{text}");
    }
}

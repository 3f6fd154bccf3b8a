//! The rules that reject unsurvivable plans.

use sim_plan::plan::{Action, DiskFate, Plan, Step, Target};
use sim_plan::rules::check;

fn with(actions: &[Action]) -> Plan {
    let mut plan = sim_plan::random(3);
    plan.machines.truncate(3);
    for machine in &mut plan.machines {
        (machine.at_start, machine.witness) = (true, false);
    }
    plan.steps = (1000..)
        .zip(actions)
        .map(|(at_ms, action)| Step {
            at_ms,
            action: action.clone(),
        })
        .collect();
    plan
}

#[test]
fn unsurvivable_plans_are_rejected() {
    let crash = |n| Action::Crash {
        target: Target::Machine(n),
        disk: DiskFate::Kept,
    };
    let leave = |target| Action::Leave { target };
    let bad: [&[Action]; 7] = [
        &[crash(3)],
        &[leave(Target::Machine(1)), leave(Target::Leader)],
        &[
            Action::Expel {
                target: Target::Machine(2),
            },
            Action::Join { machine: 2 },
        ],
        &[Action::Formation { voters: 2, standbys: 0 }],
        &[Action::Recover { machine: 0 }],
        &[crash(1), Action::Recover { machine: 0 }],
        &[
            crash(1),
            crash(2),
            Action::Start { target: None },
            Action::Recover { machine: 0 },
        ],
    ];
    for actions in bad {
        assert!(check(&with(actions)).is_err(), "{actions:?}");
    }
    let good: [&[Action]; 3] = [
        &[crash(1), crash(2), crash(0)],
        &[
            crash(1),
            crash(2),
            Action::Recover { machine: 0 },
            Action::Return { machine: 1 },
        ],
        &[leave(Target::Machine(1)), Action::Join { machine: 1 }],
    ];
    for actions in good {
        assert_eq!(check(&with(actions)), Ok(()), "{actions:?}");
    }
}

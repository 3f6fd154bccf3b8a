//! Crash simulation of the operations of several writes, on the real controllers and API server.
//!
//! Each operation runs once without a fault, to count the controllers' writes. It then runs once for each of them, with
//! a fault at that write. `tap` checks every state, and `run` the last one.

mod run;
mod tap;

use self::run::{Disturbance, Operation, Schedule, run};
use self::tap::Fault;
use crate::switch::bug::{Bug, PLANTED};

const OPERATIONS: [Operation; 7] = [
    Operation::MoveDirectory,
    Operation::MoveImage,
    Operation::MoveRefused,
    Operation::MoveReplicas,
    Operation::Rebind,
    Operation::Revert,
    Operation::Undelete,
];
const VARIANTS: [(Fault, Disturbance); 6] = [
    (Fault::Crash, Disturbance::Workload),
    (Fault::Stale, Disturbance::Workload),
    (Fault::Crash, Disturbance::None),
    (Fault::Stale, Disturbance::Cancellation),
    (Fault::Crash, Disturbance::Cancellation),
    (Fault::Stale, Disturbance::None),
];

fn undisturbed(operation: Operation) -> Schedule {
    Schedule {
        operation,
        fault: None,
        disturbance: Disturbance::None,
        command_writes: usize::MAX,
    }
}

/// Runs every `stride`th pair of a write and a variant. Returns the violations.
async fn explore(operation: Operation, stride: usize) -> Vec<String> {
    let should_finish = operation != Operation::MoveRefused;
    let writes = match run(undisturbed(operation)).await {
        Ok(outcome) => outcome.writes,
        Err(violation) => return vec![violation],
    };
    assert!(writes > 5, "{operation:?} has only {writes} writes");
    let pairs = (0..writes).flat_map(|write| VARIANTS.map(|variant| (write, variant)));
    let mut violations = Vec::new();
    let mut endings = [0, 0];
    for (write, (fault, disturbance)) in pairs.step_by(stride) {
        let schedule = Schedule {
            fault: Some((fault, write)),
            disturbance,
            ..undisturbed(operation)
        };
        match run(schedule).await {
            Ok(outcome) if disturbance == Disturbance::None && outcome.is_finished != should_finish => {
                violations.push(format!("a fault alone changes the result, in {schedule:?}"));
            }
            Ok(outcome) => endings[usize::from(outcome.is_finished)] += 1,
            Err(violation) => violations.push(violation),
        }
    }
    println!(
        "{operation:?}: {writes} writes, {} runs finished, {} undone",
        endings[1], endings[0]
    );
    violations
}

async fn explore_all(stride: usize) {
    let mut violations = Vec::new();
    for operation in OPERATIONS {
        violations.extend(explore(operation, stride).await);
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn operations_survive_a_sample_of_faults() {
    explore_all(29).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes; `.ci/extended` runs it"]
async fn operations_survive_every_fault_at_every_write() {
    explore_all(1).await;
}

#[tokio::test(start_paused = true)]
async fn switch_of_a_killed_command_is_undone_until_its_commit() {
    for operation in OPERATIONS.into_iter().filter(|one| one.has_command()) {
        for command_writes in 1..=4 {
            let schedule = Schedule {
                command_writes,
                ..undisturbed(operation)
            };
            let should_finish = command_writes == 4 && operation != Operation::MoveRefused;
            assert_eq!(run(schedule).await.unwrap().is_finished, should_finish, "{schedule:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn undeletion_that_is_withdrawn_while_its_claim_is_being_bound_leaves_no_pending_claim() {
    // The binder's writes for the new claim are among these.
    for write in 9..14 {
        let schedule = Schedule {
            fault: Some((Fault::Stale, write)),
            disturbance: Disturbance::Cancellation,
            ..undisturbed(Operation::Undelete)
        };
        assert_eq!(run(schedule).await.err(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn planted_bugs_are_caught() {
    for (bug, expected) in [
        (Bug::ForgetsRetain, "the old data is deleted too early"),
        (Bug::IgnoresPods, "a pod writes to the old data"),
    ] {
        PLANTED.set(Some(bug));
        // The pod starts between the read and the write that holds the volume, or earlier.
        let schedule = Schedule {
            fault: Some((Fault::Stale, 1)),
            disturbance: Disturbance::Workload,
            ..undisturbed(Operation::MoveDirectory)
        };
        let schedule = match bug {
            Bug::ForgetsRetain => undisturbed(Operation::MoveImage),
            Bug::IgnoresPods => schedule,
        };
        let violation = run(schedule).await.err().unwrap_or_default();
        assert!(violation.starts_with(expected), "{bug:?}: {violation:?}");
        PLANTED.set(None);
        assert_eq!(run(schedule).await.err(), None);
    }
}

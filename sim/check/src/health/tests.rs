//! Tests of the health invariants, on samples of three voters and a standby.

use revoada_core::health::{Finding, Report, Subject};
use revoada_core::view::Liveness;

use super::*;
use crate::testing::id;

/// Returns the violated invariants of 40 s in which machine 0 leads. `change` gets the machines and the second.
fn violated(exercises: &[&str], change: impl Fn(&mut [MachineSample], u64)) -> Vec<&'static str> {
    let samples = Vec::from_iter((0..40_000 / SAMPLE_MS).map(|order| {
        let mut machines = Vec::from_iter((0..4).map(|n| MachineSample {
            is_running: true,
            is_control: true,
            role: Some(if n < 3 { Role::Voter } else { Role::Standby }),
            leads: n == 0,
            applied: Some(order),
            serves_locally: true,
            ..MachineSample::default()
        }));
        let at_ms = order * SAMPLE_MS;
        change(&mut machines, at_ms / 1_000);
        Sample {
            at: Timestamp { order, at_ms },
            machines,
            ..Sample::default()
        }
    }));
    let record = Record {
        members: (0..4).map(|n| (id(n), n)).collect(),
        ..Record::default()
    };
    Vec::from_iter(check_all(&record, &samples, exercises).iter().map(|it| it.invariant))
}

/// Gives every machine confirmed verdicts that the disks of `stalled` have stalled.
fn condemn(machines: &mut [MachineSample], stalled: &[u16]) {
    let (healthy, mut report) = (Report::default(), Report::default());
    report.findings.push(Finding::new(Cause::DiskStalled, ""));
    let subjects = Vec::from_iter((0..4).map(|n| {
        let report = if stalled.contains(&n) { &report } else { &healthy };
        Subject::new(id(n), true, Liveness::Alive { since_ms: 0 }, report)
    }));
    let verdicts = Arc::new(Verdicts::default().judge(&subjects, 0).judge(&subjects, 60_000));
    machines.iter_mut().for_each(|it| it.verdicts = Arc::clone(&verdicts));
}

#[test]
fn healthy_run_fails_only_if_it_must_show_a_reaction() {
    assert_eq!(violated(&[], |_, _| {}), [""; 0]);
    assert_eq!(violated(&["handover"], |_, _| {}), [handover::NAME]);
}

#[test]
fn verdict_that_outlasts_its_fault_is_detected() {
    for (until_s, expected) in [(20, &[][..]), (30, &[condemnation::NAME])] {
        let found = violated(&[], |machines, second| {
            machines[3].disk = if second < 10 {
                DiskState::Hung
            } else {
                DiskState::Working
            };
            condemn(machines, if second < until_s { &[3] } else { &[] });
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn hung_voter_must_be_replaced_only_if_there_is_a_spare() {
    for (is_held, expected) in [(true, &[][..]), (false, &[replacement::NAME])] {
        let found = violated(&[], |machines, _| {
            (machines[1].disk, machines[3].is_held) = (DiskState::Hung, is_held)
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn hung_leader_and_stopped_writes_are_detected() {
    let found = violated(&[], |machines, _| {
        (machines[0].disk, machines[3].is_held) = (DiskState::Hung, true)
    });
    assert_eq!(found, [handover::NAME]);
    let found = violated(&[], |machines, _| {
        machines[3].disk = DiskState::Hung;
        machines.iter_mut().for_each(|it| it.applied = Some(1));
    });
    assert_eq!(found, [handover::NAME]);
}

#[test]
fn replica_that_stands_still_must_not_serve() {
    for (serves, expected) in [(false, &[][..]), (true, &[freshness::NAME])] {
        let found = violated(&[], |machines, _| {
            (machines[3].applied, machines[3].serves_locally) = (Some(1), serves)
        });
        assert_eq!(found, expected);
    }
}

#[test]
fn last_member_to_recover_from_a_shared_fault_must_not_be_vacated() {
    for (last, expected) in [(&[0, 1, 2][..], &[][..]), (&[2], &[shared_faults::NAME])] {
        let found = violated(&["shared faults"], |machines, second| {
            if (1..20).contains(&second) {
                machines[..3].iter_mut().for_each(|it| it.disk = DiskState::Hung);
            }
            match second {
                10..20 => condemn(machines, &[0, 1, 2]),
                20..23 => condemn(machines, last),
                _ => {}
            }
        });
        assert_eq!(found, expected);
    }
}

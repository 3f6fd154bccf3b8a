use proptest::prelude::*;

use super::*;
use crate::formation::Formation;
use crate::links::Links;
use crate::planner::{Decision, plan};
use crate::policy::Policy;
use crate::role::Role::{self, Standby, Voter, Worker};
use crate::view::{Liveness, MemberView, RaftView, View};

const STEP_MS: u64 = 200;
const ALIVE: Liveness = Liveness::Alive { since_ms: 0 };

fn id(n: u8) -> MemberId {
    MemberId([n; 32])
}

/// Observes the evidence of each moment for `ms`, and returns the times at which the first cause changed.
fn changes(monitor: &mut Monitor, ms: u64, mut at: impl FnMut(u64, &mut Evidence)) -> Vec<(u64, Option<Cause>)> {
    let mut seen = vec![(0, None)];
    for now_ms in (0..ms).step_by(STEP_MS as usize) {
        let mut evidence = Evidence::default();
        at(now_ms, &mut evidence);
        let cause = monitor.observe(&evidence, STEP_MS).findings.first().map(|it| it.cause);
        if seen.last().unwrap().1 != cause {
            seen.push((now_ms, cause));
        }
    }
    seen.split_off(1)
}

fn run(ms: u64, at: impl FnMut(u64, &mut Evidence)) -> Vec<(u64, Option<Cause>)> {
    changes(&mut Monitor::default(), ms, at)
}

#[test]
fn hung_disk_is_found_and_each_relapse_doubles_its_recovery() {
    let mut monitor = Monitor::default();
    for cleared_ms in [29_800, 39_800, 59_800] {
        let seen = changes(&mut monitor, 70_000, |ms, it| {
            it.disk.probe_write = (ms < 20_000).then_some(1)
        });
        assert_eq!(seen, [(7_000, Some(Cause::DiskStalled)), (cleared_ms, None)]);
    }
}

#[test]
fn slow_disk_is_healthy_and_a_saturated_one_gets_a_minute() {
    assert_eq!(run(600_000, |ms, it| it.disk.log_write = Some(ms / 6_000)), []);
    let busy = |ms: u64, it: &mut Evidence| (it.disk.log_write, it.disk.device_writes) = (Some(1), Some(ms / 3_000));
    assert_eq!(run(70_000, busy), [(60_000, Some(Cause::DiskStalled))]);
    let idle = |_, it: &mut Evidence| (it.disk.log_write, it.disk.device_writes) = (Some(1), Some(5));
    assert_eq!(run(70_000, idle), [(7_000, Some(Cause::DiskStalled))]);
}

#[test]
fn time_in_which_the_process_did_not_run_is_no_evidence() {
    let (mut monitor, mut evidence) = (Monitor::default(), Evidence::default());
    evidence.disk.log_write = Some(1);
    assert!((0..3).all(|_| monitor.observe(&evidence, 3_600_000).is_empty()));
}

#[test]
fn only_a_lasting_disk_error_is_a_finding() {
    let failing = |until_ms| {
        run(9_000, |ms, it| {
            it.disk.error = (ms < until_ms).then(|| "EIO".to_owned())
        })
    };
    assert_eq!(failing(2_200), []);
    assert_eq!(failing(9_000), [(2_800, Some(Cause::DiskFailed))]);
    let exiting = |_, it: &mut Evidence| (it.disk.error, it.disk.is_final) = (Some("EIO".to_owned()), true);
    assert_eq!(run(1_000, exiting), [(0, Some(Cause::DiskFailed))]);
}

#[test]
fn replica_stalls_only_while_it_is_behind_and_stands_still() {
    let replica = |applied: fn(u64) -> u64, cluster_applied| {
        run(20_000, |ms, it| {
            let applied = applied(ms);
            it.replica = Some(ReplicaEvidence {
                applied,
                cluster_applied,
            });
        })
    };
    assert_eq!(replica(|_| 7, 7), []);
    assert_eq!(replica(|ms| ms / 4_000, 9_000), []);
    let catches_up = |ms: u64| ms.saturating_sub(8_000).min(5_000);
    let stalled = Some(Cause::ReplicaStalled);
    assert_eq!(replica(catches_up, 5_000), [(5_000, stalled), (13_800, None)]);
}

/// Returns the cause after 10 s of these paths to control members and to nodes.
fn network(control: &[Option<PathFault>], nodes: &[Option<PathFault>]) -> Option<Cause> {
    let paths = control
        .iter()
        .map(|it| (true, it))
        .chain(nodes.iter().map(|it| (false, it)));
    let paths = paths.map(|(is_trusted, fault)| {
        PathEvidence::new(is_trusted, fault.map(|it| FaultyPath::new(it, PathLayer::Vxlan)))
    });
    let paths: BTreeMap<_, _> = (1..).map(id).zip(paths).collect();
    run(10_000, |_, it| it.paths.clone_from(&paths)).pop()?.1
}

#[test]
fn member_is_blamed_only_for_most_of_several_paths() {
    let (down, lossy) = (Some(PathFault::Down), Some(PathFault::Lossy));
    assert_eq!(network(&[down, down], &[]), Some(Cause::NetworkBlocked));
    assert_eq!(network(&[lossy], &[lossy]), Some(Cause::NetworkLossy));
    let flapping = Some(PathFault::Flapping);
    assert_eq!(network(&[flapping, flapping], &[]), Some(Cause::NetworkFlapping));
    assert_eq!(network(&[flapping, down], &[]), Some(Cause::NetworkBlocked));
    assert_eq!(network(&[down], &[]), None);
    assert_eq!(network(&[down, None], &[]), None);
    assert_eq!(network(&[down], &[None]), None);
}

fn report(causes: &[Cause]) -> Report {
    Report {
        findings: causes.iter().map(|cause| Finding::new(*cause, "")).collect(),
        ..Report::default()
    }
}

/// Judges members 1, 2, ..., of which the first `control` are control members.
fn judge(before: &Verdicts, reports: &[Report], control: u8, now_ms: u64) -> Verdicts {
    let subjects = (1..)
        .zip(reports)
        .map(|(n, it)| Subject::new(id(n), n <= control, ALIVE, it));
    before.judge(&Vec::from_iter(subjects), now_ms)
}

fn lasting(reports: &[Report], control: u8) -> Verdicts {
    judge(
        &judge(&Verdicts::default(), reports, control, 0),
        reports,
        control,
        20_000,
    )
}

/// Returns the decision of member 1, the leader, in a cluster with these roles.
fn decide(verdicts: &Verdicts, roles: &[Role], is_slow: bool) -> Option<Decision> {
    let member = |role: &Role| MemberView {
        role: *role,
        witness: false,
        hold: None,
        cooling_until_ms: 0,
        liveness: ALIVE,
        zone: String::new(),
        lag: role.is_replica().then_some(0),
        replica_ready: role.is_replica(),
        storage_ok: true,
        version: String::new(),
    };
    let with = |wanted| {
        (1..)
            .zip(roles)
            .filter(move |(_, role)| **role == wanted)
            .map(|(n, _)| id(n))
    };
    let mut view = View {
        now_ms: 20_000,
        leader: id(1),
        members: (1..).map(id).zip(roles.iter().map(member)).collect(),
        raft: RaftView::new(vec![with(Voter).collect()], with(Standby)),
        in_flight: None,
        formation: Formation {
            voters: Some(3),
            standbys: Some(1),
            ..Formation::default()
        },
    };
    let hand_over = verdicts.hand_over(&view, &Policy::default(), is_slow);
    verdicts.apply(&mut view);
    let mut decision = hand_over.or(plan(&view, &Links::default(), &Policy::default()).pop());
    if let Some(Decision::Begin(spec)) = &mut decision {
        verdicts.explain(spec, &view);
    }
    decision
}

#[test]
fn failed_disk_outlasts_its_member_and_a_stalled_one_does_not() {
    for (cause, is_kept) in [(Cause::DiskFailed, true), (Cause::DiskStalled, false)] {
        let (last, healthy) = (report(&[cause]), Report::default());
        let subjects = [
            Subject::new(id(1), true, Liveness::Dead { since_ms: 0 }, &last),
            Subject::new(id(2), true, ALIVE, &healthy),
            Subject::new(id(3), true, ALIVE, &healthy),
        ];
        let verdicts = Verdicts::default().judge(&subjects, 0).judge(&subjects, 5_000);
        assert_eq!(verdicts.reason_to_vacate(&id(1)).is_some(), is_kept);
    }
}

const FOUR: [Role; 4] = [Voter, Voter, Voter, Standby];

#[test]
fn hung_voter_is_replaced_with_its_reason_once_the_verdict_has_lasted() {
    let mut reports = vec![Report::default(); 4];
    reports[2] = report(&[Cause::DiskStalled]);
    let fresh = judge(&Verdicts::default(), &reports, 4, 0);
    assert!(!fresh.can_serve(&id(3)) && fresh.reason_to_vacate(&id(3)).is_none());
    assert_eq!(decide(&fresh, &FOUR, false), None);
    let verdicts = lasting(&reports, 4);
    assert!(verdicts.reason_to_vacate(&id(3)).is_some());
    let Some(Decision::Begin(spec)) = decide(&verdicts, &FOUR, false) else {
        panic!("no transition");
    };
    assert_eq!((spec.member, spec.replaces), (id(4), Some(id(3))));
    assert!(spec.reason.ends_with("has a disk that does not finish writes"));

    reports[2].findings[0].is_recovering = true;
    assert_eq!(decide(&judge(&verdicts, &reports, 4, 21_000), &FOUR, false), None);
}

#[test]
fn unhealthy_leader_hands_over_only_to_a_healthy_voter() {
    let to = |sick: &[Cause], is_slow| {
        let mut reports = Vec::from_iter(sick.iter().map(|cause| report(&[*cause])));
        reports.resize(3, Report::default());
        match decide(&lasting(&reports, 3), &[Voter; 3], is_slow)? {
            Decision::TransferLeadership { to, .. } => Some(to),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(to(&[], true), Some(id(2)));
    assert_eq!(to(&[Cause::DiskStalled, Cause::NetworkLossy], false), Some(id(3)));
    assert_eq!(to(&[Cause::NetworkLossy; 3], false), None);
    assert_eq!(to(&[Cause::NetworkBlocked], false), None);
}

#[test]
fn shared_fault_moves_no_pod_and_no_vote() {
    let mut reports = vec![report(&[Cause::DiskStalled]); 4];
    reports[0] = Report::default();
    let verdicts = lasting(&reports, 4);
    assert!(verdicts.is_widespread() && (1..=4).all(|n| verdicts.reason_to_vacate(&id(n)).is_none()));
    assert_eq!(decide(&verdicts, &FOUR, false), None);
}

#[test]
fn report_of_a_later_release_is_read_and_moves_nothing() {
    let json = format!(
        r#"{{"findings": [{{"cause": "Overheated", "x": 1}}], "paths": {{"{}": {{"fault": "slow", "layer": "x"}}}}}}"#,
        id(2)
    );
    let verdicts = lasting(&[serde_json::from_str(&json).unwrap(), Report::default()], 2);
    assert_eq!(verdicts.of(&id(1))[0].cause(), Cause::Unhealthy);
    assert_eq!(verdicts.paths()[&(id(1), id(2))].fault, PathFault::Other);
    assert!(verdicts.can_serve(&id(1)) && !verdicts.is_degraded(&id(1)));
}

fn any_fault() -> impl Strategy<Value = Option<PathFault>> {
    use PathFault::{Down, Flapping, Lossy, Mtu};
    prop::option::of(prop::sample::select(vec![Down, Mtu, Flapping, Lossy]))
}

proptest! {
    #[test]
    fn nodes_that_drop_probes_condemn_nobody(control in 0..4_usize, nodes in prop::collection::vec(any_fault(), 0..9)) {
        prop_assert_eq!(network(&vec![None; control], &nodes), None);
    }

    #[test]
    fn reports_of_nodes_change_no_role_and_no_verdict_on_others(
        is_hung: bool,
        claims in prop::collection::vec(prop::sample::subsequence(Cause::ALL, 0..4), 1..9),
    ) {
        let mut reports = vec![Report::default(); 4];
        reports[2].findings.extend(is_hung.then(|| Finding::new(Cause::DiskStalled, "")));
        let honest = lasting(&reports, 4);
        for causes in &claims {
            let path = FaultyPath::new(PathFault::Down, PathLayer::Host);
            let paths = (1..=4).map(|n| (id(n), path)).collect();
            reports.push(Report { paths, ..report(causes) });
        }
        let (verdicts, roles) = (lasting(&reports, 4), [&FOUR[..], &vec![Worker; claims.len()]].concat());
        prop_assert!((1..=4).all(|n| verdicts.of(&id(n)) == honest.of(&id(n))));
        prop_assert_eq!(decide(&verdicts, &roles, false), decide(&honest, &roles, false));
    }
}

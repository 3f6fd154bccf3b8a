//! The exceptions to a verdict, as findings with remedies.
//!
//! A risk that follows from the owner's choices, such as a local volume or two machines, is a notice. A warning means
//! that something is set up to fail over, and could not.

use std::collections::BTreeMap;

use foundation::finding::Finding;

use crate::machine::{Machine, Presence};
use crate::report::{Cause, Effect, Loss, Outcome, Quorum, Report};
use crate::{guard, listed, quorum, title};

/// Number of findings about single machines.
const FINDINGS_MAX: usize = 20;

/// Returns the findings of a report. A cluster of one machine has none, because its verdict says it all.
pub fn risks(machines: &[Machine], has_quorum: bool, report: &Report) -> Vec<Finding> {
    if machines.len() == 1 {
        return Vec::new();
    }
    let mut findings = Vec::from_iter(of_quorum(machines, report).filter(|_| has_quorum));
    for machine in machines {
        let Some(message) = guard::describe_relay(machine) else {
            continue;
        };
        findings.push(Finding::notice("SoleRelay", message, guard::RELAY_REMEDY).about_member(&machine.name));
    }
    let mut of_machines = Vec::from_iter(report.machines.iter().flat_map(of_loss));
    of_machines.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let rest = of_machines.split_off(of_machines.len().min(FINDINGS_MAX));
    findings.extend(of_machines);
    if !rest.is_empty() {
        let message = format!("{} more risks are not listed", rest.len());
        findings
            .push(Finding::notice("MoreRisks", message, "see `survives` in `engenho status -o json`").about_cluster());
    }
    let unchecked = report.unchecked.join("; ");
    findings
        .extend((!unchecked.is_empty()).then(|| Finding::notice("SurvivalUnchecked", unchecked, "").about_cluster()));
    findings
}

/// Returns the finding of a member that should know the cluster's objects, and does not. Silence would look like health.
pub fn unchecked_workloads(report: &Report) -> Finding {
    let remedy = "try again, or run `engenho status` on a healthy voter";
    Finding::warning("WorkloadsUnchecked", report.unchecked.join("; "), remedy).about_cluster()
}

fn of_quorum(machines: &[Machine], report: &Report) -> Option<Finding> {
    let is_at_risk = |loss: &&Loss| loss.quorum != Quorum::Kept;
    let needed = Vec::from_iter(report.machines.iter().filter(is_at_risk).map(|loss| &loss.name));
    let has_failed = |it: &&Machine| it.presence == Presence::Dead || it.is_up() && (it.is_degraded || !it.has_replica);
    let failed = machines
        .iter()
        .filter(|machine| machine.role.votes())
        .filter(has_failed);
    let failed = Vec::from_iter(failed.map(|machine| &machine.name));
    let finding = if needed.is_empty() {
        return None;
    } else if quorum::votes(machines) < 3 {
        without_failover(machines)
    } else if failed.is_empty() {
        return None;
    } else {
        let remedy = format!("repair {}, or add a control member", listed(&failed, "and"));
        Finding::warning("QuorumAtRisk", "writes stop if another voter fails", remedy)
    };
    Some(finding.about_cluster())
}

fn without_failover(machines: &[Machine]) -> Finding {
    let voters = Vec::from_iter(machines.iter().filter(|it| it.role.votes()).map(|it| &it.name));
    let drained = Vec::from_iter(machines.iter().filter(|it| it.is_drained).map(|it| &it.name));
    let (cause, remedy) = match drained.as_slice() {
        [only] if machines.len() > 2 => (
            format!(" while {only} is drained"),
            format!("run `engenho release {only}`"),
        ),
        [_, _, ..] => (
            format!(" while {} are drained", listed(&drained, "and")),
            "run `engenho release` for each".to_owned(),
        ),
        _ => {
            let remedy = match machines.iter().filter(|it| it.may_vote || it.role.votes()).count() {
                0 | 1 => "add or release control members until there are three, or two and a witness",
                2 => guard::FAILOVER_REMEDY,
                _ => "wait for the promotions, or check `engenho formation get`",
            };
            (String::new(), remedy.to_owned())
        }
    };
    let voters = listed(&voters, "or");
    let message = format!("the cluster cannot fail over{cause}, so writes stop if {voters} fails");
    Finding::notice("NoFailover", message, remedy)
}

fn of_loss(loss: &Loss) -> Vec<Finding> {
    let mut by_cause = BTreeMap::<Cause, Vec<&Effect>>::new();
    for effect in &loss.effects {
        let is_exception = effect.outcome <= Outcome::Unknown || effect.cause == Some(Cause::SameMachine);
        if let Some(cause) = effect.cause.filter(|_| is_exception) {
            by_cause.entry(cause).or_default().push(effect);
        }
    }
    let findings = by_cause
        .iter()
        .filter_map(|(cause, effects)| of_cause(&loss.name, *cause, effects));
    findings.map(|finding| finding.about_member(&loss.name)).collect()
}

fn of_cause(machine: &str, cause: Cause, effects: &[&Effect]) -> Option<Finding> {
    let describe = |effect: &&Effect| match effect.reason.as_str() {
        "" => title(&effect.subject),
        reason => format!("{} ({reason})", title(&effect.subject)),
    };
    let objects = listed(&Vec::from_iter(effects.iter().map(describe)), "and");
    let would = |verb: &str| format!("the loss of {machine} would {verb} {objects}");
    Some(match cause {
        // Other findings have the root of these.
        Cause::OnlyReplica | Cause::NoQuorum | Cause::CutOff | Cause::NeedsLostData => return None,
        Cause::SingleCopy => Finding::notice(
            "SingleCopy",
            would("take the only copy of"),
            "replicate a claim with `engenho volume move`, or keep backups",
        ),
        Cause::LastCopy => Finding::notice("LastCopy", would("take"), "see `engenho volume status`"),
        Cause::SoleSnapshot => Finding::notice("SoleSnapshot", would("take the"), "see `engenho volume status`"),
        Cause::SoleImage => Finding::warning(
            "SoleImage",
            would("take the only copy of"),
            "run `engenho image pull IMAGE` on another member",
        ),
        Cause::NotReplaced => Finding::notice(
            "NotReplaced",
            would("stop"),
            "run a second replica on another machine, or use a Deployment with the default tolerations",
        ),
        Cause::NoRoom => Finding::warning(
            "NoRoomForFailover",
            would("leave no room for"),
            "add a machine, or reduce the resource requests",
        ),
        Cause::PlacementRules => Finding::notice(
            "PlacementRules",
            would("stop"),
            "change its placement rules, or add a machine that matches them",
        ),
        Cause::SameMachine => Finding::notice(
            "ReplicasOnOneMachine",
            would("interrupt all replicas of"),
            "add a topology spread constraint, unless they spread by themselves",
        ),
        Cause::NoHolder => Finding::notice(
            "NoOtherHolder",
            would("stop the virtual IP"),
            "add a control member that runs as root on the same network",
        ),
        Cause::Unpredictable => Finding::notice(
            "FailoverUnknown",
            format!("the loss of {machine} may stop {objects}"),
            "run a second replica on another machine",
        ),
    })
}

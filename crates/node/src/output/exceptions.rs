//! The first lines of `engenho status`: the verdict, and everything that is wrong or at risk.

use engenho_admin::api::FullStatus;
use engenho_admin::findings::{is_alarm, is_warning};
use engenho_survival::reboot;
use foundation::finding::{Finding, Severity};

use super::{clean, plural};

pub(crate) const NO_QUORUM: &str = "no quorum, so writes fail";

/// Marks the status of a member without a quorum.
pub(crate) const LAST_KNOWN: &str = "this is the last known state, which may be out of date";

const PROBLEM: &str = "Problem";
const WARNING: &str = "Warning";
const NOTICE: &str = "Notice";

/// One line below the verdict.
pub(crate) struct Exception {
    pub label: &'static str,
    pub text: String,
    /// True if it fails `engenho status --check`.
    pub needs_person: bool,
}

pub(super) fn verdict(status: &FullStatus) -> String {
    match &status.survives {
        Some(report) => clean(&report.summary),
        None => "it is not known what the cluster survives, because this member runs an older release".to_owned(),
    }
}

/// Returns the exceptions, the most urgent first.
pub(crate) fn exceptions(status: &FullStatus) -> Vec<Exception> {
    let mut all = Vec::new();
    let mut add = |label, text: &str| {
        all.push(Exception {
            label,
            text: clean(text),
            needs_person: true,
        });
    };
    if !status.cluster.quorum {
        let missing = match status.missing.is_empty() {
            true => "no known leader".to_owned(),
            false => describe_missing(status),
        };
        add(PROBLEM, &format!("{NO_QUORUM}; {missing}"));
        add(WARNING, LAST_KNOWN);
    }
    let lacks = |code: &str| status.findings.iter().all(|finding| finding.code != code);
    // A member of 0.4.0 has no finding for this, and nor has one that is no longer admitted.
    if let Some(reason) = status.halted.as_ref().filter(|_| lacks("MemberHalted")) {
        add(PROBLEM, &format!("this member is halted: {reason}"));
    }
    // A member of 0.4.0 has no finding for these.
    let members = status.cluster.members.iter().filter(|_| status.survives.is_none());
    for member in members.filter(|member| member.state == "dead") {
        add(PROBLEM, &format!("{} is dead", member.name));
    }
    for controller in status.controllers.iter().filter(|_| lacks("ControllerFailing")) {
        for stuck in &controller.stuck {
            let (name, key, error) = (&controller.name, &stuck.key, &stuck.error);
            let times = plural(stuck.failures as usize, "time");
            let text = match stuck.quarantined {
                true => format!("controller {name} skips {key}: {error}"),
                false => format!("controller {name} failed to reconcile {key} {times} in a row: {error}"),
            };
            add(PROBLEM, &text);
        }
    }
    // A kubelet that is still starting has no finding either.
    let starting = status.pods_not_ready.as_ref().filter(|_| lacks("NodeNotReady"));
    let own = status.cluster.members.iter().find(|member| member.is_self);
    let starting = starting.map(|reason| {
        let finding = Finding::warning("NodeNotReady", format!("pods cannot run here: {reason}"), "");
        finding.about_member(own.map_or("", |member| member.name.as_str()))
    });
    let mut findings = Vec::from_iter(starting.into_iter().chain(status.findings.iter().cloned()));
    reboot::excuse(&mut findings);
    let findings = findings.iter().filter(|finding| finding.code != "QuorumLost");
    all.extend(findings.map(|finding| Exception {
        label: label(finding),
        text: clean(&finding.to_string()),
        needs_person: finding.needs_person(),
    }));
    all.sort_by_key(|it| (!it.needs_person, it.label == NOTICE, it.label == WARNING));
    all
}

fn label(finding: &Finding) -> &'static str {
    match finding.severity {
        Severity::Alarm if is_alarm(finding) => "Alarm",
        Severity::Alarm => PROBLEM,
        Severity::Notice if !is_warning(finding) => NOTICE,
        Severity::Warning | Severity::Notice => WARNING,
    }
}

/// Lists the missing voters. Those that still answer have a faulty disk, or have lost their replica.
pub(super) fn describe_missing(status: &FullStatus) -> String {
    let answers = |name: &&str| {
        let mut members = status.cluster.members.iter();
        members.any(|it| it.name == *name && matches!(it.state.as_str(), "alive" | "unhealthy"))
    };
    let (unable, unreachable): (Vec<_>, Vec<_>) = status.missing.iter().map(String::as_str).partition(answers);
    let groups = [("unreachable", unreachable), ("unable to store writes", unable)];
    let groups = groups.iter().filter(|(_, names)| !names.is_empty());
    Vec::from_iter(groups.map(|(fault, names)| format!("{fault}: {}", names.join(", ")))).join("; ")
}

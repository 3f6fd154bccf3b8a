//! The health model's verdicts as `status` shows them: alarms, and a list of findings.

use std::collections::BTreeMap;

use foundation::finding::Finding;
use revoada_core::MemberId;
use revoada_core::health::{Cause, FaultyPath, PathFault, PathLayer, Verdict, Verdicts};
use serde::{Deserialize, Serialize};

use super::Member;

/// Number of paths that one alarm lists.
const PATHS_LISTED: usize = 6;

/// One finding about an unhealthy member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthStatus {
    /// The member.
    pub member: MemberId,
    /// The cause, which is also the kind of its alarm.
    pub cause: Cause,
    /// True if the fault has ended, but too recently to trust the member again.
    pub recovering: bool,
}

impl Member {
    /// Returns the findings about all members, as this member sees them.
    pub fn unhealthy(&self) -> Vec<HealthStatus> {
        Vec::from_iter(shown(&self.health()).map(|(id, verdict)| HealthStatus {
            member: *id,
            cause: verdict.cause(),
            recovering: verdict.finding.is_recovering,
        }))
    }
}

/// Leaves out a replica that has stood still only briefly, as one does while it installs a snapshot.
fn shown(verdicts: &Verdicts) -> impl Iterator<Item = (&MemberId, &Verdict)> {
    verdicts
        .iter()
        .filter(|(_, it)| it.is_confirmed || it.cause() != Cause::ReplicaStalled)
}

/// Returns an alarm for each verdict, and one for each kind of faulty path.
pub(super) fn alarms(verdicts: &Verdicts, name: impl Fn(&MemberId) -> String) -> Vec<Finding> {
    let alarm = |(id, verdict): (&MemberId, &Verdict)| describe(&name(id), verdict);
    let mut alarms = Vec::from_iter(shown(verdicts).map(alarm));
    if verdicts.is_widespread() && verdicts.iter().any(|(id, _)| verdicts.is_degraded(id)) {
        let message = "most members are dead or unhealthy, so no pod is moved";
        alarms
            .push(Finding::alarm("MostMembersUnhealthy", message, "look for a cause that they share").about_cluster());
    }
    let mut pairs: BTreeMap<FaultyPath, Vec<String>> = BTreeMap::new();
    for ((from, to), path) in verdicts.paths() {
        // Both ends report a path. It is listed once, with the more severe fault.
        let back = verdicts.paths().get(&(*to, *from));
        if back.is_none_or(|back| (path, from) < (back, to)) {
            let mut ends = [name(from), name(to)];
            ends.sort();
            pairs.entry(*path).or_default().push(ends.join(" and "));
        }
    }
    for (path, mut pairs) in pairs {
        pairs.sort();
        let more = pairs.len().saturating_sub(PATHS_LISTED);
        pairs.truncate(PATHS_LISTED);
        pairs.extend((more > 0).then(|| format!("{more} more pairs")));
        alarms.push(describe_paths(path, &pairs.join(", ")));
    }
    alarms
}

fn describe(name: &str, verdict: &Verdict) -> Finding {
    let (cause, detail) = (verdict.cause(), &verdict.finding.detail);
    let fault = match detail.is_empty() {
        true => format!("{name} {}", cause.predicate()),
        false => format!("{name} {} ({detail})", cause.predicate()),
    };
    let advice = match cause {
        _ if verdict.finding.is_recovering => "this has ended, and the alarm clears if it does not return",
        Cause::ReplicaStalled => "check its disk, its load and its link to the leader",
        Cause::RuntimeFailed => "run `engenho doctor` there",
        _ if cause.is_disk() => "check its disk and its kernel log",
        Cause::NetworkBlocked => "check its cable, firewall and MTU; until then, send clients to other members",
        _ if cause.is_network() => "check its cable, switch port and firewall",
        _ => "run `engenho status` there",
    };
    Finding::alarm(cause.name(), fault, advice).about_member(name)
}

fn describe_paths(path: FaultyPath, pairs: &str) -> Finding {
    let (network, port) = match path.layer {
        PathLayer::Vxlan => ("pod network", Some("VXLAN's UDP port 8472")),
        PathLayer::WireGuard => ("pod network", Some("WireGuard's UDP port 8473")),
        PathLayer::Routed => ("pod network", Some("packets with pod addresses")),
        _ => ("network", None),
    };
    let advice = match (path.fault, port) {
        (PathFault::Down, Some(port)) => format!("allow {port} in the firewalls and switches between them"),
        (PathFault::Mtu, Some(_)) => "set --pod-mtu to what the links between them carry".to_owned(),
        _ => "check the cables, switches and firewalls between them".to_owned(),
    };
    let message = format!("the {network} {} between {pairs}", path.fault.predicate());
    Finding::alarm("PathFaulty", message, advice).about_cluster()
}

#[cfg(test)]
mod tests {
    use revoada_core::health::{Finding, Report, Subject};
    use revoada_core::view::Liveness;

    use super::*;

    fn messages(reports: &[Report]) -> Vec<String> {
        let alive = Liveness::Alive { since_ms: 0 };
        let subjects = (1..)
            .zip(reports)
            .map(|(n, report)| Subject::new(MemberId([n; 32]), true, alive, report));
        let verdicts = Verdicts::default().judge(&Vec::from_iter(subjects), 0);
        let alarms = alarms(&verdicts, |id| format!("m{}", id.0[0]));
        Vec::from_iter(alarms.iter().map(|alarm| format!("{}: {alarm}", alarm.code)))
    }

    #[test]
    fn path_that_both_ends_report_is_named_once_with_its_port() {
        let mut reports = vec![Report::default(); 2];
        for (from, to, fault) in [(0, 2, PathFault::Lossy), (1, 1, PathFault::Down)] {
            let path = FaultyPath::new(fault, PathLayer::Vxlan);
            reports[from].paths.insert(MemberId([to; 32]), path);
        }
        let expected = "PathFaulty: the pod network carries no packets between m1 and m2: allow VXLAN's UDP port 8472 \
                        in the firewalls and switches between them";
        assert_eq!(messages(&reports), [expected]);
    }

    #[test]
    fn disk_faults_are_named_at_once_and_a_stalled_replica_only_later() {
        let mut reports = vec![Report::default(); 3];
        reports[0].findings.push(Finding::new(Cause::ReplicaStalled, ""));
        reports[2].findings.push(Finding::new(Cause::DiskFailed, "I/O error"));
        let expected = "DiskFailed: m3 has a disk that fails writes (I/O error): check its disk and its kernel log";
        assert_eq!(messages(&reports), [expected]);
        reports[1] = reports[2].clone();
        assert!(messages(&reports)[2].starts_with("MostMembersUnhealthy: "));
    }
}

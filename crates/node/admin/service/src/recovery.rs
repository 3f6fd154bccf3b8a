//! Findings about the access that a restore or a recovery may have made valid again.

use foundation::finding::Finding;
use foundation::human::rfc3339;
use revoada::Member;
use revoada::member::RecoveryReport;

/// Time for which `status` mentions a restore or a recovery.
const SHOWN_MS: u64 = 7 * 24 * 3600 * 1000;

/// Maximum number of revocations that a warning lists.
const LISTED_MAX: usize = 10;

pub(crate) fn findings(member: &Member) -> Vec<Finding> {
    let report = member.recovery_report();
    report.map_or_else(Vec::new, |report| describe(&report, member.clock().unix_ms()))
}

fn describe(report: &RecoveryReport, now_ms: u64) -> Vec<Finding> {
    let time = |unix_ms: u64| rfc3339(unix_ms / 1000 * 1000);
    let list = |all: &[String]| match all.len().checked_sub(LISTED_MAX) {
        Some(more @ 1..) => format!("{}, and {more} more", all[..LISTED_MAX].join(", ")),
        _ => all.join(", "),
    };
    let mut findings = Vec::new();
    if now_ms.abs_diff(report.recovered_ms) < SHOWN_MS {
        let message = format!(
            "the cluster was restored or recovered at {}, so kubeconfigs, tickets and join secrets that were revoked, \
             members that were expelled or made nodes, and keys that were rotated after {} may be valid again; {} of \
             those changes were applied again from surviving state",
            time(report.recovered_ms),
            time(report.continued_from_ms),
            report.reapplied
        );
        let remedy = "check `engenho chain log`, and repeat any that is missing; stored settings, such as static tokens, \
                      went back too (see `engenho config get`), and a claim that was reverted, moved or restored \
                      meanwhile has its earlier data (look for orphans with `engenho volume list`)";
        findings.push(Finding::notice("ClusterRecovered", message, remedy).about_cluster());
    }
    if !report.outstanding.is_empty() {
        let message = format!(
            "a restore or recovery undid revocations that this member has not been able to apply again yet: {}",
            list(&report.outstanding)
        );
        let remedy = "bring a quorum of the voters up, or repeat them yourself";
        findings.push(Finding::warning("RevocationsUndone", message, remedy).about_cluster());
    }
    if !report.manual.is_empty() {
        let message = "a restore gave this member's key its access back";
        let remedy = format!(
            "add another control member, and there {}; then run `engenho rotate all --now`",
            list(&report.manual)
        );
        findings.push(Finding::warning("RevocationsUndone", message, remedy));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_expires_and_outstanding_revocations_do_not() {
        let report = RecoveryReport {
            recovered_ms: 5_000,
            continued_from_ms: 1_000,
            reapplied: 2,
            outstanding: vec!["expel n3".to_owned(); LISTED_MAX + 1],
            manual: Vec::new(),
        };
        let fresh = describe(&report, 6_000);
        assert!(
            fresh[0]
                .message
                .contains("after 1970-01-01T00:00:01Z may be valid again; 2 of"),
            "{fresh:?}"
        );
        assert!(
            fresh[0].remedy.contains("engenho config get") && fresh[0].remedy.contains("engenho volume list"),
            "{fresh:?}"
        );
        assert!(fresh[1].message.ends_with("expel n3, and 1 more"), "{fresh:?}");
        assert_eq!(describe(&report, 5_000 + SHOWN_MS), fresh[1..]);
    }
}

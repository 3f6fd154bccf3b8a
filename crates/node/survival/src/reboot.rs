//! The findings that a planned reboot explains. They need no person, because a machine that does not return fails
//! the reboot.

use foundation::finding::{Finding, Severity};

/// Returns whether a finding reports a drain or a reboot in progress.
pub fn is_maintenance(finding: &Finding) -> bool {
    finding.code == "MaintenanceRunning"
}

/// Returns the machine that is away for a planned reboot.
pub fn machine<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Option<&'a str> {
    findings.into_iter().find(|finding| is_maintenance(finding))?.member()
}

/// Returns whether the reboot of `machine` explains a finding.
pub fn explains(machine: &str, finding: &Finding) -> bool {
    match &*finding.code {
        "MemberDead" | "NodeNotReady" => finding.member() == Some(machine),
        "NoRoomForFailover" | "QuorumAtRisk" | "SoleImage" | "VolumeDegraded" | "VolumeSnapshotsSingle" => true,
        _ => false,
    }
}

/// Turns the findings that a reboot in progress explains into notices.
pub fn excuse(findings: &mut [Finding]) {
    let Some(machine) = machine(findings.iter()).map(str::to_owned) else {
        return;
    };
    for finding in findings.iter_mut().filter(|finding| explains(&machine, finding)) {
        finding.severity = Severity::Notice;
        finding.remedy = format!("wait for the reboot of {machine} to end");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reboot_excuses_its_own_machine_and_only_while_that_is_away() {
        let urgent = |maintenance: Finding| {
            let mut findings = vec![
                maintenance,
                Finding::alarm("MemberDead", "n2", "").about_member("n2"),
                Finding::alarm("MemberDead", "n3", "").about_member("n3"),
                Finding::warning("QuorumAtRisk", "quorum", "").about_cluster(),
                Finding::alarm("DiskFull", "disk", "").about_member("n2"),
            ];
            excuse(&mut findings);
            findings.retain(Finding::needs_person);
            Vec::from_iter(findings.into_iter().map(|finding| finding.message))
        };
        let running = Finding::notice("MaintenanceRunning", "", "");
        assert_eq!(urgent(running.clone().about_member("n2")), ["n3", "disk"]);
        assert_eq!(urgent(running.about_cluster()), ["n2", "n3", "quorum", "disk"]);
    }
}

//! The findings that a planned reboot explains. They need no person, because a machine that does not return fails
//! the reboot.

use foundation::finding::{Finding, Severity};

/// Returns whether a finding reports a drain or a reboot in progress.
pub fn is_maintenance(finding: &Finding) -> bool {
    finding.code == "MaintenanceRunning"
}

/// A machine that is away for a planned reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reboot {
    machine: String,
    /// False if another member is dead. The reboot then does not explain the lower redundancy.
    is_alone: bool,
}

impl Reboot {
    /// Returns the reboot that the findings report, if any.
    pub fn of<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Option<Self> {
        let findings = Vec::from_iter(findings);
        let machine = findings.iter().find(|finding| is_maintenance(finding))?.member()?;
        let mut dead = findings.iter().filter(|finding| finding.code == "MemberDead");
        Some(Self {
            is_alone: dead.all(|finding| finding.member() == Some(machine)),
            machine: machine.to_owned(),
        })
    }

    /// Returns whether it explains a finding.
    pub fn explains(&self, finding: &Finding) -> bool {
        match &*finding.code {
            "MemberDead" | "NodeNotReady" => finding.member() == Some(&self.machine),
            "NoRoomForFailover" | "QuorumAtRisk" | "SoleImage" | "VolumeDegraded" | "VolumeSnapshotsSingle" => {
                self.is_alone
            }
            _ => false,
        }
    }
}

/// Turns the findings that a reboot in progress explains into notices.
pub fn excuse(findings: &mut [Finding]) {
    let Some(reboot) = Reboot::of(findings.iter()) else {
        return;
    };
    for finding in findings.iter_mut().filter(|finding| reboot.explains(finding)) {
        finding.severity = Severity::Notice;
        finding.remedy = format!("wait for the reboot of {} to end", reboot.machine);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reboot_excuses_its_own_machine_and_only_while_that_is_away() {
        let urgent = |maintenance: Finding, other: &'static str| {
            let mut findings = vec![
                maintenance,
                Finding::alarm("MemberDead", "n2", "").about_member("n2"),
                Finding::alarm(other, "n3", "").about_member("n3"),
                Finding::warning("QuorumAtRisk", "quorum", "").about_cluster(),
                Finding::alarm("DiskFull", "disk", "").about_member("n2"),
            ];
            excuse(&mut findings);
            findings.retain(Finding::needs_person);
            Vec::from_iter(findings.into_iter().map(|finding| finding.message))
        };
        let running = Finding::notice("MaintenanceRunning", "", "");
        let of_n2 = running.clone().about_member("n2");
        assert_eq!(urgent(of_n2.clone(), "DiskFull"), ["n3", "disk"]);
        assert_eq!(urgent(of_n2, "MemberDead"), ["n3", "quorum", "disk"]);
        assert_eq!(
            urgent(running.about_cluster(), "DiskFull"),
            ["n2", "n3", "quorum", "disk"]
        );
    }
}

//! The JSON form of the status's findings: the list `findings`, and the same texts as `alarms` and `warnings`.

use foundation::finding::{Finding, Severity};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The code of a warning from a member of 0.4.0, which has none.
const UNCLASSIFIED: &str = "Unclassified";

#[derive(Serialize, Deserialize)]
struct Lists {
    /// Absent from the status of 0.4.0.
    findings: Option<Vec<Finding>>,
    #[serde(default)]
    alarms: Vec<Alarm>,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Alarm {
    kind: String,
    message: String,
}

/// Returns true if the status's `members` or `quorum` already show the finding. `alarms` omits it.
pub fn is_in_member_list(finding: &Finding) -> bool {
    matches!(&*finding.code, "MemberDead" | "QuorumLost")
}

/// Returns true if the finding is in the status's `alarms`, and counts in the metric `engenho_alarms`.
pub fn is_alarm(finding: &Finding) -> bool {
    finding.severity == Severity::Alarm && !is_in_member_list(finding)
}

/// Returns true if the finding is in the status's `warnings`. A script that expects none does not mean workloads.
pub fn is_warning(finding: &Finding) -> bool {
    let is_of_quorum = matches!(&*finding.code, "QuorumAtRisk" | "SoleRelay");
    // These tell how an operation goes, which is no fault.
    let is_progress = finding.severity == Severity::Notice
        && matches!(
            &*finding.code,
            "RestoreRunning" | "RestoreFinished" | "RestoreBackupsPaused" | "DrillPassed"
        );
    finding.severity < Severity::Alarm && !is_progress && (is_of_quorum || !engenho_survival::is_own(finding))
}

pub(crate) fn serialize<S: Serializer>(findings: &[Finding], serializer: S) -> Result<S::Ok, S::Error> {
    let alarms = findings.iter().filter(|finding| is_alarm(finding));
    let alarms = alarms.map(|finding| Alarm {
        kind: finding.code.to_string(),
        message: finding.to_string(),
    });
    let warnings = findings.iter().filter(|finding| is_warning(finding));
    let lists = Lists {
        findings: Some(findings.to_vec()),
        alarms: alarms.collect(),
        warnings: warnings.map(Finding::to_string).collect(),
    };
    lists.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Finding>, D::Error> {
    let lists = Lists::deserialize(deserializer)?;
    if let Some(findings) = lists.findings {
        return Ok(findings);
    }
    let alarms = lists.alarms.into_iter().map(|alarm| Finding {
        code: alarm.kind.into(),
        ..Finding::new(Severity::Alarm, UNCLASSIFIED, alarm.message, "")
    });
    let warnings = lists.warnings.into_iter();
    let warnings = warnings.map(|text| Finding::new(Severity::Warning, UNCLASSIFIED, text, ""));
    Ok(alarms.chain(warnings).map(Finding::about_cluster).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn alarms_and_warnings_keep_their_form_in_both_directions() {
        let findings = vec![
            Finding::alarm("DiskFull", "the disk is full", "free space").about_member("n1"),
            Finding::alarm("MemberDead", "n2 is dead", "start it").about_member("n2"),
            Finding::notice("UseGranted", "granted to shop", "").about_cluster(),
            Finding::warning("CrashLoop", "web is in a crash loop", "").about("deployment", "shop/web"),
        ];
        let mut sent = serialize(&findings, serde_json::value::Serializer).unwrap();
        assert_eq!(deserialize(&sent).unwrap(), findings);

        sent.as_object_mut().unwrap().remove("findings");
        let of_older = json!({
            "alarms": [{"kind": "DiskFull", "message": "the disk is full: free space"}],
            "warnings": ["granted to shop"],
        });
        assert_eq!(sent, of_older);
        let received = deserialize(&of_older).unwrap();
        let printed = serialize(&received, serde_json::value::Serializer).unwrap();
        assert_eq!(printed["alarms"], of_older["alarms"]);
        assert_eq!(printed["warnings"], of_older["warnings"]);
    }
}

//! The report on one screen: the decisions that the user must make, and the verdict.

use std::fmt::{self, Display, Formatter};

use crate::report::{Finding, Report, Severity};
use crate::table::write_finding;

/// Maximum number of lines for findings. The summary has four more.
const LINES_MAX: usize = 25;
/// The notes that come before the remedies of warnings, because they tell of a change that nothing else shows.
const FIRST_NOTES: [&str; 3] = ["source-upgrade", "runtime-class", "time-zone"];

/// The short form of a [`Report`].
pub struct Summary<'a>(&'a Report);

impl Report {
    /// Returns the short form, whose `Display` has at most 29 lines.
    pub fn summary(&self) -> Summary<'_> {
        Summary(self)
    }
}

/// Returns the number of lines that each finding gets: none, one for its problem, or all.
fn allot(findings: &[&Finding]) -> Vec<usize> {
    let whole = |finding: &Finding| 2 + usize::from(finding.count > 0);
    let mut lines = vec![0; findings.len()];
    let mut free = LINES_MAX;
    for round in 0..5 {
        for (index, finding) in findings.iter().enumerate() {
            let is_first_of_code = index == 0 || findings[index - 1].code != finding.code;
            let wanted = match (round, finding.severity) {
                (0, Severity::Blocker) if is_first_of_code => whole(finding),
                (1, Severity::Warning) if is_first_of_code => 1,
                (1, Severity::Note) if is_first_of_code && FIRST_NOTES.contains(&&*finding.code) => 1,
                (2, Severity::Blocker | Severity::Warning) | (4, _) => 1,
                (3, Severity::Blocker | Severity::Warning) => whole(finding),
                _ => 0,
            };
            let more = wanted.saturating_sub(lines[index]);
            if more <= free {
                lines[index] += more;
                free -= more;
            }
        }
    }
    lines
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Display for Summary<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let report = self.0;
        let totals = report.totals();
        writeln!(
            f,
            "Source: {} {}; {} objects to copy, {} of them with changes, and {} to skip\n",
            report.distribution,
            report.version,
            totals.copied + totals.changed,
            totals.changed,
            totals.skipped
        )?;
        let findings = Vec::from_iter(report.findings());
        let lines = allot(&findings);
        for severity in [Severity::Note, Severity::Warning, Severity::Blocker] {
            for (finding, lines) in findings.iter().zip(&lines).filter(|(one, _)| one.severity == severity) {
                match lines {
                    0 => {}
                    1 => writeln!(f, "{severity}: {}", finding.problem)?,
                    _ => write_finding(f, finding)?,
                }
            }
        }
        let count = |severity: Severity| findings.iter().filter(|one| one.severity == severity).count();
        match (count(Severity::Blocker), count(Severity::Warning)) {
            (0, 0) => write!(f, "\nverdict: ready to import"),
            (0, warnings) => write!(
                f,
                "\nverdict: ready to import; decide on {}",
                counted(warnings, "warning")
            ),
            (blockers, _) => write!(f, "\nverdict: not ready; remove {}", counted(blockers, "blocker")),
        }?;
        match lines.iter().filter(|lines| **lines == 0).count() {
            0 => Ok(()),
            hidden => write!(f, "; the full report has {}", counted(hidden, "more finding")),
        }
    }
}

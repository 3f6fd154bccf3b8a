//! The report as text. The most severe findings come last, where a terminal shows them.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use crate::report::{Finding, Report, Row, Severity, Tally, printable};

/// Objects that are named for one finding, or for one reason and resource.
const SHOWN_MAX: usize = 5;
/// The findings that name all their objects, because the user has to check each.
const SHOWN_WHOLE: [&str; 5] = [
    "ingress-changes",
    "address-lost",
    "annotation-ignored",
    "annotation-refused",
    "needs-traefik",
];

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "Source: {} {}", self.distribution, self.version)?;
        if !self.resources.is_empty() {
            let width = self.resources.keys().map(String::len).max().unwrap_or(0).clamp(8, 80);
            writeln!(f, "\n{:width$}   COPIED  CHANGED  SKIPPED", "RESOURCE")?;
            let rows = self.resources.iter().map(|(name, row)| (printable(name), row.counts));
            for (name, counts) in rows.chain([("total".to_owned(), self.totals())]) {
                writeln!(
                    f,
                    "{name:width$} {:8} {:8} {:8}",
                    counts.copied, counts.changed, counts.skipped
                )?;
            }
        }
        if !self.not_read.is_empty() {
            writeln!(f, "\nNot copied, because they describe the running source:")?;
            for line in self.not_read.chunks(3) {
                writeln!(f, "  {}", printable(&line.join(", ")))?;
            }
        }
        self.write_reasons(f, "Skipped", |row| &row.skips)?;
        self.write_reasons(f, "Changed", |row| &row.changes)?;
        for severity in [Severity::Note, Severity::Warning, Severity::Blocker] {
            for finding in self.findings().filter(|finding| finding.severity == severity) {
                writeln!(f)?;
                write_finding(f, finding)?;
            }
        }
        Ok(())
    }
}

impl Display for Severity {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blocker => "blocker",
            Self::Warning => "warning",
            Self::Note => "note",
        })
    }
}

/// Writes a line each for the problem, the objects if there are any, and the remedy.
pub(crate) fn write_finding(f: &mut Formatter<'_>, finding: &Finding) -> fmt::Result {
    writeln!(f, "{}: {}", finding.severity, finding.problem)?;
    if finding.count > 0 {
        let shown = if SHOWN_WHOLE.contains(&&*finding.code) {
            usize::MAX
        } else {
            SHOWN_MAX
        };
        writeln!(f, "  affects: {}", list(&finding.examples, finding.count, shown))?;
    }
    writeln!(f, "  remedy: {}", finding.remedy)
}

impl Report {
    fn write_reasons(
        &self,
        f: &mut Formatter<'_>,
        title: &str,
        of: fn(&Row) -> &BTreeMap<String, Tally>,
    ) -> fmt::Result {
        let mut reasons = BTreeMap::<&str, Vec<String>>::new();
        for (resource, row) in &self.resources {
            for tally in of(row).values() {
                let plural = printable(resource.split('.').next().unwrap_or_default());
                let line = format!("  {plural}: {}", list(&tally.examples, tally.count, SHOWN_MAX));
                reasons.entry(&tally.reason).or_default().push(line);
            }
        }
        reasons
            .iter()
            .try_for_each(|(reason, lines)| writeln!(f, "\n{title}: {reason}\n{}", lines.join("\n")))
    }
}

fn list(examples: &[String], count: u64, shown_max: usize) -> String {
    let shown = &examples[..examples.len().min(shown_max)];
    match count.saturating_sub(shown.len() as u64) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

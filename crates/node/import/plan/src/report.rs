//! The report of an import or export. Its counts are exact, and its size does not grow with the number of objects.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::decision::Decision;
use crate::distribution::Distribution;

/// Names of objects that are kept for one finding or reason.
const EXAMPLES_MAX: usize = 1000;
/// Names of objects in a whole report, beyond the first of each finding and reason.
const ALL_EXAMPLES_MAX: usize = 20_000;
/// Different findings with one code. Further ones are merged.
const VARIANTS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 1000;

/// The weight of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The command must not go on.
    Blocker,
    /// Something will not work until the user acts.
    Warning,
    /// A difference that may need no action.
    Note,
}

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The weight.
    pub severity: Severity,
    /// A stable identifier for scripts.
    pub code: String,
    /// The description.
    pub problem: String,
    /// The next step.
    pub remedy: String,
    /// The number of affected objects, or 0 for a finding on the whole cluster.
    pub count: u64,
    /// The first affected objects.
    pub examples: Vec<String>,
}

impl Finding {
    /// Returns a finding without objects.
    pub fn new(severity: Severity, code: &'static str, problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            severity,
            code: code.to_owned(),
            problem: printable(&problem.into()),
            remedy: printable(&remedy.into()),
            count: 0,
            examples: Vec::new(),
        }
    }
}

/// Bounds a text that quotes the source, and replaces its control characters.
pub(crate) fn printable(text: &str) -> String {
    let chars = text.chars().take(TEXT_CHARS_MAX);
    chars.map(|char| if char.is_control() { ' ' } else { char }).collect()
}

/// Numbers of objects. Each object is in exactly one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Objects that are written as they are.
    pub copied: u64,
    /// Objects that are written with changes.
    pub changed: u64,
    /// Objects that are left out.
    pub skipped: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    #[serde(flatten)]
    pub counts: Counts,
    pub changes: BTreeMap<String, Tally>,
    pub skips: BTreeMap<String, Tally>,
}

/// The objects of one resource with one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub reason: String,
    pub count: u64,
    pub examples: Vec<String>,
}

/// The decisions and findings so far. `Display` gives the table, and `Serialize` the JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub(crate) distribution: Distribution,
    pub(crate) version: String,
    totals: Counts,
    pub(crate) resources: BTreeMap<String, Row>,
    /// Resources that describe only the running source.
    pub(crate) not_read: Vec<String>,
    /// Sorted by severity and code.
    findings: Vec<Finding>,
    #[serde(skip)]
    examples: usize,
}

impl Report {
    pub(crate) fn new(distribution: Distribution, version: &str, not_read: Vec<String>) -> Self {
        Self {
            distribution,
            version: printable(version),
            not_read,
            ..Self::default()
        }
    }

    /// Adds a finding on the whole cluster.
    pub fn add(&mut self, finding: Finding) {
        self.insert(finding);
    }

    /// Adds a finding on one object. Equal findings are merged.
    pub fn add_for(&mut self, finding: Finding, object: &str) {
        let at = self.insert(finding);
        self.findings[at].count += 1;
        add_example(&mut self.findings[at].examples, object, &mut self.examples);
    }

    /// Returns whether a finding forbids going on.
    pub fn is_blocked(&self) -> bool {
        self.findings().any(|finding| finding.severity == Severity::Blocker)
    }

    /// Iterates over the findings, the most severe first.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter()
    }

    /// Returns the counts of all resources together.
    pub fn totals(&self) -> Counts {
        self.totals
    }

    fn insert(&mut self, mut new: Finding) -> usize {
        let order = |old: &Finding| (old.severity, &old.code).cmp(&(new.severity, &new.code));
        let start = self.findings.partition_point(|old| order(old).is_lt());
        let end = self.findings.partition_point(|old| order(old).is_le());
        let is_same = |old: &Finding| old.problem == new.problem && old.remedy == new.remedy;
        if let Some(at) = self.findings[start..end].iter().position(is_same) {
            return start + at;
        }
        if end - start > VARIANTS_MAX {
            return end - 1;
        }
        if end - start == VARIANTS_MAX {
            new.problem = format!("there are more findings like this one: {}", new.problem);
        }
        self.findings.insert(end, new);
        end
    }

    pub(crate) fn count(&mut self, resource: String, object: &str, decision: &Decision) {
        let row = self.resources.entry(resource).or_default();
        for counts in [&mut row.counts, &mut self.totals] {
            match decision {
                Decision::Copy => counts.copied += 1,
                Decision::Change(_) => counts.changed += 1,
                Decision::Skip(_) => counts.skipped += 1,
            }
        }
        let (tallies, reasons) = match decision {
            Decision::Copy => return,
            Decision::Change(reasons) => (&mut row.changes, reasons.as_slice()),
            Decision::Skip(reason) => (&mut row.skips, std::slice::from_ref(reason)),
        };
        for reason in reasons {
            let tally = tallies.entry(reason.code.to_owned()).or_default();
            reason.text.clone_into(&mut tally.reason);
            tally.count += 1;
            add_example(&mut tally.examples, object, &mut self.examples);
        }
    }
}

fn add_example(examples: &mut Vec<String>, object: &str, all: &mut usize) {
    if examples.is_empty() || examples.len() < EXAMPLES_MAX && *all < ALL_EXAMPLES_MAX {
        examples.push(printable(object));
        *all += 1;
    }
}

//! Report of differences: filters out the known ones and prints the rest grouped by kind and path.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use regex::Regex;
use serde::{Deserialize, Serialize};

use super::compare::Difference;
use super::corpus;

/// Maximum printed length of a text, in characters. `--report` writes the full text.
const PRINTED_MAX: usize = 1500;

/// A difference and the request that showed it.
#[derive(Serialize)]
pub(crate) struct Finding {
    /// `apps/v1/Deployment`, followed by a space and the subresource if there is one.
    pub kind: String,
    #[serde(flatten)]
    pub difference: Difference,
    /// The watch event whose object differs, such as `2 of [MODIFIED, DELETED]`. Empty for other differences.
    pub event: String,
    /// The field that the request changed, without list indices.
    pub field: String,
    /// Full description of the change.
    pub change: String,
    pub request: String,
    /// The sender, whose groups also name the webhooks and policies that the request passed.
    pub user: String,
    /// Earlier writes to the object.
    pub history: Vec<String>,
    pub replay: String,
}

/// An entry of `known.yaml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// The start of the row in docs/reference/COMPAT.md.
    compat: String,
    /// Patterns by part of a finding. All must match.
    when: BTreeMap<Part, String>,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
enum Part {
    Kind,
    Path,
    Event,
    Change,
    Request,
    User,
    Upstream,
    Engenho,
}

/// A known difference.
struct KnownDifference {
    compat: String,
    when: Vec<(Part, Regex)>,
}

impl KnownDifference {
    fn matches(&self, finding: &Finding) -> bool {
        self.when.iter().all(|(part, pattern)| {
            pattern.is_match(match part {
                Part::Kind => &finding.kind,
                Part::Path => &finding.difference.path,
                Part::Event => &finding.event,
                Part::Change => &finding.change,
                Part::Request => &finding.request,
                Part::User => &finding.user,
                Part::Upstream => &finding.difference.upstream,
                Part::Engenho => &finding.difference.engenho,
            })
        })
    }
}

#[derive(Default)]
struct Tally {
    /// Numbers of writes that kube-apiserver accepted and rejected, by kind.
    writes: BTreeMap<String, (usize, usize)>,
    reads: usize,
    events: usize,
    known: BTreeMap<String, usize>,
    findings: Vec<Finding>,
}

/// The results of a run.
pub(crate) struct Report {
    known: Vec<KnownDifference>,
    tally: RefCell<Tally>,
}

impl Report {
    /// Creates an empty report and loads the known differences from `known.yaml`.
    pub(crate) fn load() -> anyhow::Result<Self> {
        let mut known = Vec::new();
        for Entry { compat, when } in corpus::read::<Vec<Entry>>("known.yaml")? {
            ensure!(!when.is_empty(), "the known difference `{compat}` matches everything");
            let when = when
                .into_iter()
                .map(|(part, pattern)| Ok((part, Regex::new(&pattern)?)));
            let when = when
                .collect::<anyhow::Result<_>>()
                .with_context(|| format!("invalid pattern for `{compat}`"))?;
            known.push(KnownDifference { compat, when });
        }
        Ok(Self {
            known,
            tally: RefCell::default(),
        })
    }

    /// Counts a write.
    pub(crate) fn count_write(&self, kind: &str, is_accepted: bool) {
        let mut tally = self.tally.borrow_mut();
        let (accepted, refused) = tally.writes.entry(kind.to_owned()).or_default();
        *(if is_accepted { accepted } else { refused }) += 1;
    }

    /// Counts a read of a stored object.
    pub(crate) fn count_read(&self) {
        self.tally.borrow_mut().reads += 1;
    }

    /// Counts watch events that were compared.
    pub(crate) fn count_events(&self, count: usize) {
        self.tally.borrow_mut().events += count;
    }

    /// Records a difference.
    pub(crate) fn add(&self, finding: Finding) {
        let mut tally = self.tally.borrow_mut();
        match self.known.iter().find(|known| known.matches(&finding)) {
            Some(known) => *tally.known.entry(known.compat.clone()).or_default() += 1,
            None => tally.findings.push(finding),
        }
    }

    /// Prints each group of differences with its shortest request, then the counts. Fails if there is a group.
    pub(crate) fn print(&self, took: Duration) -> anyhow::Result<()> {
        let tally = self.tally.borrow();
        let mut groups: BTreeMap<_, Vec<&Finding>> = BTreeMap::new();
        for finding in &tally.findings {
            let path = &finding.difference.path;
            let field = if path.starts_with('(') {
                finding.field.as_str()
            } else {
                ""
            };
            groups.entry((&finding.kind, path, field)).or_default().push(finding);
        }
        for ((kind, path, field), findings) in &groups {
            let Some(finding) = findings.iter().min_by_key(|finding| finding.request.len()) else {
                continue;
            };
            println!(
                "--- {kind}: {} ({} times)",
                format!("{path} {field}").trim_end(),
                findings.len()
            );
            let Difference { upstream, engenho, .. } = &finding.difference;
            let lines = [
                ("change", &finding.change),
                ("request", &finding.request),
                ("user", &finding.user),
                ("event", &finding.event),
                ("upstream", upstream),
                ("engenho", engenho),
                ("replay", &finding.replay),
            ];
            for (label, text) in lines.into_iter().filter(|(_, text)| !text.is_empty()) {
                println!("  {label:9}{}", text.chars().take(PRINTED_MAX).collect::<String>());
            }
        }
        println!("accepted rejected  kind");
        for (kind, (accepted, refused)) in &tally.writes {
            println!("{accepted:8} {refused:8}  {kind}");
        }
        for (compat, count) in &tally.known {
            println!("known, {count} times: {compat}");
        }
        let accepted: usize = tally.writes.values().map(|counts| counts.0).sum();
        let refused: usize = tally.writes.values().map(|counts| counts.1).sum();
        println!(
            "diff: {} writes ({accepted} accepted, {refused} rejected), {} reads and {} watch events in {} s",
            accepted + refused,
            tally.reads,
            tally.events,
            took.as_secs()
        );
        ensure!(
            groups.is_empty(),
            "diff: {} differences in {} groups",
            tally.findings.len(),
            groups.len()
        );
        Ok(())
    }

    /// Writes all unexpected differences as JSON lines.
    pub(crate) fn write(&self, path: &Path) -> anyhow::Result<()> {
        let mut lines = String::new();
        for finding in &self.tally.borrow().findings {
            lines += &serde_json::to_string(finding)?;
            lines.push('\n');
        }
        std::fs::write(path, lines).with_context(|| format!("failed to write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_difference_has_a_row_in_compat() {
        let compat = std::fs::read_to_string(crate::workspace().join("docs/reference/COMPAT.md"))
            .expect("docs/reference/COMPAT.md");
        for known in Report::load().expect("known.yaml is readable").known {
            let start = format!("| {}", known.compat);
            let rows = compat.lines().filter(|line| line.starts_with(&start)).count();
            assert_eq!(
                rows, 1,
                "rows of docs/reference/COMPAT.md that start with `{}`",
                known.compat
            );
        }
    }
}

//! The plan and the result of a drill, as text.

use engenho_cli::output::{bytes, clean, rfc3339, table};
use serde::Serialize;

use crate::plan::{Outcome, Plan, Subject};
use crate::record::Record;

#[derive(Debug, Serialize)]
pub(crate) struct Item {
    #[serde(flatten)]
    pub subject: Subject,
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The result of a drill.
#[derive(Debug, Serialize)]
pub struct Report {
    #[serde(flatten)]
    pub record: Record,
    items: Vec<Item>,
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

impl Outcome {
    fn cells(&self) -> [String; 3] {
        let (result, after, detail) = match self {
            Self::Ready { after_ms, detail } => ("ready", seconds(*after_ms), detail),
            Self::NotProvable { detail } => ("not provable", "-".to_owned(), detail),
            Self::Failed { detail } => ("FAILED", "-".to_owned(), detail),
        };
        [result.to_owned(), after, clean(detail)]
    }
}

impl Report {
    pub(crate) fn new(plan: &Plan, started_ms: u64, items: Vec<Item>) -> Self {
        let mut record = Record {
            point: plan.point.clone(),
            point_time_ms: plan.point_time_ms,
            started_ms,
            ..Record::default()
        };
        for Item { subject, outcome } in &items {
            match outcome {
                Outcome::Ready { after_ms, .. } => {
                    record.ready += 1;
                    record.ready_after_ms = record.ready_after_ms.max(*after_ms);
                }
                Outcome::NotProvable { .. } => record.not_provable += 1,
                Outcome::Failed { detail } => {
                    record.failed += 1;
                    record.fail(&format!("{} {}: {detail}", subject.kind, subject.name));
                }
            }
        }
        Self { record, items }
    }

    /// Returns a table of all subjects, and a summary.
    pub fn text(&self) -> String {
        let rows = self.items.iter().map(|Item { subject, outcome }| {
            Vec::from_iter(
                [clean(&subject.kind), clean(&subject.name)]
                    .into_iter()
                    .chain(outcome.cells()),
            )
        });
        let table = table(&["KIND", "NAME", "RESULT", "AFTER", "DETAIL"], rows.collect());
        format!("{table}\n\n{}\n", self.record.counts())
    }
}

impl Plan {
    /// Describes the drill, which would run in `scratch`.
    pub fn text(&self, scratch: &std::path::Path) -> String {
        let rows = self.items.iter().map(|item| {
            let expected = match (&item.known, item.bytes.zip(item.time_ms)) {
                (Some(known), _) => {
                    let [result, _, detail] = known.cells();
                    format!("{result}: {detail}")
                }
                (None, Some((size, time_ms))) => format!("{} of {}", bytes(size), rfc3339(time_ms)),
                (None, None) => engenho_cli::output::plural(item.pods, "ready pod"),
            };
            vec![clean(&item.subject.kind), clean(&item.subject.name), expected]
        });
        format!(
            "Drill of recovery point {:.8} of {}, as member {}, with no route out.\n\
             It needs about {} of memory, and {} in {}. It replaces nothing.\n\n{}\n",
            clean(&self.point),
            rfc3339(self.point_time_ms),
            clean(&self.member),
            bytes(self.memory_bytes),
            bytes(self.disk_bytes),
            clean(&scratch.to_string_lossy()),
            table(&["KIND", "NAME", "EXPECTED"], rows.collect()),
        )
    }
}

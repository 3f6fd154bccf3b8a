//! A report as OSCAL assessment results: an observation for every control, and a finding for each that passed or failed.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::{Control, Outcome, Report};

const OSCAL_VERSION: &str = "1.2.1";

fn property(name: &str, value: &str) -> Value {
    json!({"name": name, "value": value, "ns": "urn:engenho:kensa"})
}

/// Descriptions are Markdown, and evidence has users' text.
fn literal(text: &str) -> String {
    let escaped = text.chars().flat_map(|c| {
        [
            "\\`*_[]<>{}&#~^".contains(c).then_some('\\'),
            Some(if c.is_control() { ' ' } else { c }),
        ]
    });
    escaped.flatten().collect()
}

impl Control {
    fn target_id(&self) -> String {
        if self.id.starts_with("pss.") {
            self.id.clone()
        } else {
            format!("cis-{}", self.id)
        }
    }

    fn properties(&self) -> Vec<Value> {
        let own = [
            property("control", &self.target_id()),
            property("result", self.status.as_str()),
        ];
        own.into_iter()
            .chain(self.nist.iter().map(|id| property("nist-800-53", id)))
            .collect()
    }
}

impl Report {
    /// Returns the OSCAL document.
    pub fn to_oscal(&self) -> Value {
        let uuid = |kind: &str, id: &str| {
            let hex = blake3::hash(json!([self.cluster_id, self.time, kind, id]).to_string().as_bytes()).to_hex();
            format!(
                "{}-{}-4{}-8{}-{}",
                &hex[..8],
                &hex[8..12],
                &hex[12..15],
                &hex[15..18],
                &hex[18..30]
            )
        };
        let is_tested = |control: &&Control| matches!(control.status, Outcome::Pass | Outcome::Fail);
        let observation = |control: &Control| {
            let mut observation = json!({
                "uuid": uuid("observation", &control.id),
                "description": literal(&control.title),
                "props": control.properties(),
                "methods": [if is_tested(&control) { "TEST" } else { "EXAMINE" }],
                "relevant-evidence": Value::from_iter(control.evidence.iter().map(|line| json!({"description": literal(line)}))),
                "collected": self.time,
            });
            if !control.remedy.is_empty() {
                observation["remarks"] = literal(&control.remedy).into();
            }
            observation
        };
        let finding = |control: &Control| {
            let state = if control.status == Outcome::Pass {
                "satisfied"
            } else {
                "not-satisfied"
            };
            json!({
                "uuid": uuid("finding", &control.id),
                "title": control.target_id(),
                "description": literal(&control.title),
                "props": control.properties(),
                "target": {"type": "objective-id", "target-id": control.target_id(), "status": {"state": state}},
                "related-observations": [{"observation-uuid": uuid("observation", &control.id)}],
            })
        };
        let nist: BTreeSet<&String> = self.controls.iter().flat_map(|control| &control.nist).collect();
        let result = json!({
            "uuid": uuid("result", ""),
            "title": self.benchmark,
            "description": format!("Automated scan of cluster {}.", self.cluster_id),
            "start": self.time,
            "reviewed-controls": {"control-selections": [{"include-controls": Value::from_iter(nist.iter().map(|id| json!({"control-id": id})))}]},
            "observations": Value::from_iter(self.controls.iter().map(observation)),
            "findings": Value::from_iter(self.controls.iter().filter(is_tested).map(finding)),
        });
        json!({"assessment-results": {
            "uuid": uuid("document", ""),
            "metadata": {"title": "engenho compliance scan", "last-modified": self.time, "version": "1", "oscal-version": OSCAL_VERSION},
            "import-ap": {"href": format!("#{}", uuid("plan", ""))},
            "results": [result],
            "back-matter": {"resources": [{"uuid": uuid("plan", ""), "title": self.benchmark, "description": "The checks are built into engenho."}]},
        }})
    }
}

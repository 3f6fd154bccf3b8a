//! The result of the last drill, which is kept in a ConfigMap and shown as a finding.

use anyhow::Result;
use engenho_apimachinery::storage_key;
use engenho_client::{Client, Patch};
use foundation::finding::Finding;
use foundation::human::{duration, rfc3339};
use foundation::versioned::Format;
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const FORMAT: Format = Format { version: 1 };
const NAMESPACE: &str = "kube-system";
const NAME: &str = "engenho-last-drill";
const KEY: &str = "drill.json";

/// The summary of a drill.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The ID and the time of the recovery point.
    pub point: String,
    pub point_time_ms: u64,
    pub started_ms: u64,
    /// Time until the last subject became ready.
    pub ready_after_ms: u64,
    /// Numbers of workloads, claims and images.
    pub ready: u64,
    pub not_provable: u64,
    pub failed: u64,
    /// The first failure. A drill without one has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// Returns the ConfigMap's key in the store.
pub fn key() -> String {
    storage_key::namespaced(storage_key::CONFIG_MAPS, NAMESPACE, NAME)
}

/// Returns the finding for the stored ConfigMap.
pub fn finding(config_map: &[u8]) -> Option<Finding> {
    let object: Value = serde_json::from_slice(config_map).ok()?;
    let text = object["data"][KEY].as_str()?;
    let record: Record = FORMAT.decode(KEY.as_ref(), text.as_bytes()).ok()?;
    let drill = format!(
        "the last restore drill, at {}",
        rfc3339(record.started_ms / 1000 * 1000)
    );
    let finding = match &record.failure {
        None => Finding::notice("DrillPassed", format!("{drill}, passed: {}", record.counts()), ""),
        Some(failure) => Finding::warning(
            "DrillFailed",
            format!("{drill}, failed ({failure})"),
            "fix the cause, then run `engenho backup now` and `engenho restore --drill`",
        ),
    };
    Some(finding.about_cluster())
}

impl Record {
    /// Records a failure, unless there was one before.
    pub fn fail(&mut self, cause: &str) {
        self.failure.get_or_insert_with(|| format!("{cause:.500}"));
    }

    /// Returns the numbers as a clause.
    pub fn counts(&self) -> String {
        let (ready, after) = (self.ready, duration(self.ready_after_ms));
        let mut text = format!("{ready} ready after {after}");
        for (count, word) in [(self.not_provable, "not provable"), (self.failed, "failed")] {
            if count > 0 {
                text = format!("{text}, {count} {word}");
            }
        }
        text
    }

    fn config_map(&self) -> Result<Value> {
        let text = String::from_utf8(FORMAT.encode(self)?)?;
        Ok(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": {KEY: text}}))
    }

    /// Replaces the cluster's record.
    pub async fn store(&self, client: &Client) -> Result<()> {
        let config_maps = client.namespaced::<ConfigMap>(NAMESPACE).managed_by("engenho-drill");
        config_maps.patch(NAME, Patch::Apply(&self.config_map()?)).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("../fixtures/drill-1.json");

    #[test]
    fn stored_record_needs_a_person_only_after_a_failure() {
        FORMAT.assert_fixture::<Record>(FIXTURE);
        let mut record: Record = FORMAT.decode(KEY.as_ref(), FIXTURE.as_bytes()).unwrap();
        let shown = |record: &Record| finding(record.config_map().unwrap().to_string().as_bytes()).unwrap();
        assert!(shown(&record).needs_person() && shown(&record).message.contains("shop/db"));
        record.failure = None;
        assert!(!shown(&record).needs_person() && shown(&record).message.contains("3 ready"));
        assert_eq!(finding(br#"{"data": {"drill.json": "edited"}}"#), None);
    }
}

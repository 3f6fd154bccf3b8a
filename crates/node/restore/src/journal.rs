//! The record of an unfinished restore. It lets the same command continue with the same source, although the object
//! exists again, an age names a later time, or there is a newer recovery point.
//!
//! It is an annotation of the Namespace. A user who may not change that has a ConfigMap instead, which never affects a
//! user who may.

use engenho_client::Error;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{self, Cluster};
use crate::source::Source;

/// The annotation for the restore of a namespace.
pub(crate) const OF_NAMESPACE: &str = "engenho.io/restore";
/// The annotation for the restore of one object.
pub(crate) const OF_OBJECT: &str = "engenho.io/restore-object";
/// The annotation of a Namespace that a restore has created. It names the original.
pub(crate) const RESTORED_FROM: &str = "engenho.io/restored-from";

/// Time after which an interrupted restore is no longer continued.
pub(crate) const LIFETIME_MS: u64 = 24 * 3_600_000;
/// Time after which a restore that has ended with refused objects is no longer continued. An age then names a new time.
const AFTER_REFUSAL_MS: u64 = 3_600_000;
const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Journal {
    version: u32,
    /// The subject, and `--at` as it was typed.
    request: String,
    pub user: String,
    pub source: Source,
    /// The time that undoes the restore.
    pub began_ms: u64,
    /// True if the subject did not exist then.
    pub was_missing: bool,
    /// True once the claims have their data, which their pods may have changed since.
    pub has_data: bool,
    /// The time at which a run last ended with refused objects.
    #[serde(default)]
    pub refused_ms: Option<u64>,
}

impl Journal {
    pub(crate) fn new(request: String, user: String, source: Source, began_ms: u64, was_missing: bool) -> Self {
        Self {
            version: VERSION,
            request,
            user,
            source,
            began_ms,
            was_missing,
            has_data: false,
            refused_ms: None,
        }
    }

    /// Reads the annotation `key` of an object, unless it has expired.
    pub(crate) fn of(holder: &Value, key: &str, now_ms: u64) -> Option<Self> {
        let journal: Self = serde_json::from_str(holder["metadata"]["annotations"][key].as_str()?).ok()?;
        let is_recent = now_ms.abs_diff(journal.began_ms) < LIFETIME_MS
            && journal
                .refused_ms
                .is_none_or(|ms| now_ms.abs_diff(ms) < AFTER_REFUSAL_MS);
        (journal.version == VERSION && is_recent).then_some(journal)
    }

    pub(crate) fn is_for(&self, request: &str) -> bool {
        self.request == request
    }

    pub(crate) fn encode(&self) -> String {
        json!(self).to_string()
    }
}

fn config_map_name(key: &str) -> String {
    key.replace(".io/", "-")
}

pub(crate) fn is_config_map(name: &str) -> bool {
    [OF_NAMESPACE, OF_OBJECT].iter().any(|key| config_map_name(key) == name)
}

/// The object that has a journal.
pub(crate) struct Holder {
    pub key: &'static str,
    pub namespace: String,
    pub is_namespace: bool,
}

impl Holder {
    fn path(&self) -> String {
        let namespace = format!("/api/v1/namespaces/{}", self.namespace);
        match self.is_namespace {
            true => namespace,
            false => format!("{namespace}/configmaps/{}", config_map_name(self.key)),
        }
    }

    /// Returns the holder, or null if there is none or the user may not have one.
    pub(crate) async fn read(&self, cluster: &Cluster) -> Result<Value, Error> {
        match cluster.get(&self.path()).await {
            Err(error) if error.code() == Some(403) => Ok(Value::Null),
            response => response.map(Option::unwrap_or_default),
        }
    }

    pub(crate) async fn write(&self, cluster: &Cluster, journal: &Journal) -> Result<(), Error> {
        let mut object = json!({"metadata": {"annotations": {self.key: journal.encode()}}});
        match cluster.patch(&self.path(), &object).await {
            Err(error) if error.is_not_found() && !self.is_namespace => {
                object["metadata"]["name"] = config_map_name(self.key).into();
                let path = format!("/api/v1/namespaces/{}/configmaps", self.namespace);
                cluster.write(Method::POST, &path, api::json(&object)).await.map(drop)
            }
            response => response.map(drop),
        }
    }

    pub(crate) async fn clear(&self, cluster: &Cluster) -> Result<(), Error> {
        let path = self.path();
        let removal = json!({"metadata": {"annotations": {self.key: null}}});
        let response = match self.is_namespace {
            true => cluster.patch(&path, &removal).await,
            false => cluster.write(Method::DELETE, &path, api::json(&json!({}))).await,
        };
        match response {
            Err(error) if !matches!(error.code(), Some(403 | 404)) => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"version":1,"request":"namespace shop","user":"alice","beganMs":5000,"wasMissing":true,
        "hasData":false,"source":{"type":"deletion","timeMs":4000,"revision":81}}"#;

    fn read(text: &str, now_ms: u64) -> Option<Journal> {
        let holder = json!({"metadata": {"annotations": {OF_NAMESPACE: text}}});
        Journal::of(&holder, OF_NAMESPACE, now_ms)
    }

    #[test]
    fn journal_of_version_1_opens_for_a_day() {
        let journal = read(VERSION_1, 6000).unwrap();
        assert!(journal.is_for("namespace shop") && journal.was_missing);
        assert_eq!(journal.source.time_ms(), 4000);
        assert_eq!(read(&journal.encode(), 6000), Some(journal));
        assert_eq!(read(VERSION_1, 5000 + LIFETIME_MS), None);
    }

    #[test]
    fn restore_that_ended_with_refusals_is_continued_for_an_hour() {
        let mut journal = read(VERSION_1, 6000).unwrap();
        journal.refused_ms = Some(9000);
        assert!(read(&journal.encode(), 8999 + AFTER_REFUSAL_MS).is_some());
        assert_eq!(read(&journal.encode(), 9000 + AFTER_REFUSAL_MS), None);
    }

    #[test]
    fn unknown_or_damaged_journal_is_ignored() {
        assert_eq!(read(&VERSION_1.replace(r#""version":1"#, r#""version":2"#), 6000), None);
        assert_eq!(read(&VERSION_1[..40], 6000), None);
    }
}

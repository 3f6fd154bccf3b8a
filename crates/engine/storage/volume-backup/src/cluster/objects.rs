//! The objects of `backup.engenho.io`. `kinds.yaml` describes their fields.

use std::collections::BTreeMap;
use std::path::PathBuf;

use engenho_apimachinery::{duration, storage_key};
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{API_VERSION, GROUP};
pub(super) use crate::restore::request::Phase;
use crate::restore::request::RestoreSpec;
use crate::task::{Outcome, Work};
use crate::verify::Findings;
use crate::{ClaimName, Keep};

pub(super) const REPOSITORIES: &str = "backuprepositories";
pub(super) const SCHEDULES: &str = "backupschedules";
pub(super) const BACKUPS: &str = "backups";
pub(super) const RESTORES: &str = "restores";

const READY: &str = "Ready";
const INTERVAL_MS_MIN: u64 = 60_000;
pub(super) const DAY_MS: u64 = 24 * 3_600_000;

pub(super) type Repository = Object<RepositorySpec, RepositoryStatus>;
pub(super) type Schedule = Object<ScheduleSpec, ScheduleStatus>;
pub(super) type Backup = Object<BackupSpec, BackupStatus>;
pub(super) type Restore = Object<RestoreSpec, RestoreStatus>;

/// An object whose status a plan may change.
#[derive(Clone)]
pub(super) struct Object<Spec, Own> {
    pub metadata: ObjectMeta,
    pub spec: Spec,
    pub status: Status<Own>,
    plural: &'static str,
    stored: Value,
}

/// The fields that all statuses share, and those of one kind.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Status<Own> {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<Condition>,
    pub task: Option<Task>,
    #[serde(flatten)]
    pub own: Own,
}

/// Work that the leader has given to a node.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Task {
    /// Its start in Unix milliseconds, which also tells it from the object's earlier tasks.
    pub id: u64,
    pub node: String,
    /// Name of the BackupRepository; empty for the cluster's destination.
    pub repository: String,
    pub work: Work,
    pub outcome: Option<Outcome>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RepositorySpec {
    pub location: String,
    pub id: String,
    pub s3: S3,
    pub secret_ref: SecretRef,
    pub namespace_selector: Value,
    pub node_selector: BTreeMap<String, String>,
    pub allow_other_clusters: bool,
    pub allow_recreated_namespaces: Vec<String>,
    pub check_interval: String,
    pub check_parts: u32,
}

impl RepositorySpec {
    /// Returns whether a namespace may restore the backups of its earlier namesakes.
    pub(crate) fn allows_recreated(&self, namespace: &str) -> bool {
        let mut allowed = self.allow_recreated_namespaces.iter();
        allowed.any(|name| name == "*" || name == namespace)
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct S3 {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub ca_bundle: Option<String>,
}

#[derive(Clone, Default, Deserialize)]
pub(super) struct SecretRef {
    pub namespace: String,
    pub name: String,
}

impl SecretRef {
    pub(crate) fn key(&self) -> String {
        storage_key::namespaced(storage_key::SECRETS, &self.namespace, &self.name)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RepositoryStatus {
    pub id: String,
    pub node: String,
    pub attempted_at: Option<Time>,
    pub attempted_with: String,
    pub error: Option<String>,
    pub checked_at: Option<Time>,
    pub findings: Option<Findings>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<Unavailable>,
    pub prune_error: Option<String>,
    pub prune_at: Option<Time>,
}

/// A node whose latest task failed because of the repository.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Unavailable {
    pub node: String,
    pub error: String,
    pub attempted_at: Option<Time>,
}

impl RepositoryStatus {
    /// Returns a sentence on the first node that cannot use the repository.
    pub(crate) fn describe_unavailability(&self) -> Option<String> {
        let Unavailable { node, error, .. } = self.unavailable.first()?;
        Some(format!("node {node} cannot use it: {error}"))
    }

    pub(crate) fn describe_prune_error(&self) -> Option<String> {
        Some(format!("the latest prune failed: {}", self.prune_error.as_ref()?))
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ScheduleSpec {
    pub repository_name: String,
    pub selector: Value,
    pub interval: String,
    pub suspend: bool,
    pub keep: Keep,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ScheduleStatus {
    pub backed_up: String,
    pub last_backup_time: Option<Time>,
    pub changed_at: Option<Time>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BackupSpec {
    pub repository_name: String,
    pub claim_name: String,
    pub schedule_name: String,
    pub forget: bool,
    pub allow_last: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct BackupStatus {
    pub phase: Phase,
    pub node: String,
    pub started_at: Option<Time>,
    pub ended_at: Option<Time>,
    pub snapshot_id: String,
    pub repository_id: String,
    pub claim_uid: String,
    pub size_bytes: Option<u64>,
    pub size: String,
    pub verified_at: Option<Time>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RestoreStatus {
    pub phase: Phase,
    pub claim_uid: String,
    pub node: String,
    pub ended_at: Option<Time>,
    pub snapshot_id: String,
    pub backup_time: Option<Time>,
    pub image_bytes: Option<u64>,
    /// The place of a local-path volume's data. The class or the configuration may name another by now.
    pub directory: Option<PathBuf>,
    /// The UIDs of the claims whose data the backup has, if those had the name of the new claim.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_claims: Vec<String>,
    /// The PersistentVolume that the claim gets, if it gets kept data or has other data.
    pub volume_name: String,
    /// The replaced claim, until it is created again.
    pub claim: Option<Value>,
    /// The deleted pods that have no controller, until they are created again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<Value>,
}

impl<Spec: DeserializeOwned, Own: Default + Serialize + DeserializeOwned> Object<Spec, Own> {
    pub(crate) fn parse(plural: &'static str, stored: Value) -> serde_json::Result<Self> {
        Ok(Self {
            metadata: ObjectMeta::deserialize(&stored["metadata"])?,
            spec: Spec::deserialize(&stored["spec"])?,
            status: Option::<Status<Own>>::deserialize(&stored["status"])?.unwrap_or_default(),
            plural,
            stored,
        })
    }

    /// Returns the object to store, if its status has changed.
    pub(crate) fn changed(&self) -> Option<Value> {
        let status = compact(json!(self.status));
        (status != self.stored["status"]).then(|| {
            let mut object = self.stored.clone();
            object["status"] = status;
            object
        })
    }
}

impl<Spec, Own> Object<Spec, Own> {
    pub(crate) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn path(&self) -> String {
        format!("{}/{}", collection(self.plural, self.namespace()), self.name())
    }

    pub(crate) fn created_ms(&self) -> u64 {
        unix_ms(self.metadata.creation_timestamp.as_ref())
    }

    /// Returns the name of a claim in the object's namespace.
    pub(crate) fn claim(&self, name: &str) -> ClaimName {
        ClaimName {
            namespace: self.namespace().to_owned(),
            name: name.to_owned(),
        }
    }

    pub(crate) fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some(API_VERSION.to_owned()),
            kind: self.stored["kind"].as_str().map(str::to_owned),
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
            uid: self.metadata.uid.clone(),
            ..ObjectReference::default()
        }
    }

    /// Returns the node of the object's unfinished task, and the task's name.
    pub(crate) fn running(&self) -> Option<(String, String)> {
        let task = self.status.task.as_ref().filter(|task| task.outcome.is_none())?;
        let name = format!("{}.{}.{}.{}", self.plural, self.namespace(), self.name(), task.id);
        Some((task.node.clone(), name))
    }

    pub(crate) fn ready(&self) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| condition.type_ == READY)
    }

    pub(crate) fn message(&self) -> &str {
        self.ready().map_or("", |ready| &ready.message)
    }

    pub(crate) fn set_ready(&mut self, is_ready: bool, reason: &str, message: &str, now_ms: u64) {
        let status = if is_ready { "True" } else { "False" };
        let since = self.ready().filter(|ready| ready.status == status);
        let ready = Condition {
            type_: READY.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: self.metadata.generation,
            last_transition_time: since.map_or_else(|| time(now_ms), |ready| ready.last_transition_time.clone()),
        };
        match self.status.conditions.iter_mut().find(|found| found.type_ == READY) {
            Some(found) => *found = ready,
            None => self.status.conditions.push(ready),
        }
    }
}

/// Splits a task's name into the plural, the namespace and the name of its object, and its ID.
pub(super) fn parse_task_name(text: &str) -> Option<(&str, &str, &str, u64)> {
    let (plural, rest) = text.split_once('.')?;
    let (namespace, rest) = rest.split_once('.')?;
    let (name, id) = rest.rsplit_once('.')?;
    let is_valid = [REPOSITORIES, BACKUPS, RESTORES].contains(&plural) && crate::claim::is_subdomain(name);
    is_valid.then_some((plural, namespace, name, id.parse().ok()?))
}

/// Returns the API path of a collection. The namespace is empty for a cluster-scoped kind.
pub(super) fn collection(plural: &str, namespace: &str) -> String {
    match namespace {
        "" => format!("/apis/{API_VERSION}/{plural}"),
        _ => format!("/apis/{API_VERSION}/namespaces/{namespace}/{plural}"),
    }
}

pub(super) fn storage_key(plural: &str, namespace: &str, name: &str) -> String {
    storage_key::object(GROUP, plural, Some(namespace).filter(|name| !name.is_empty()), name)
}

/// Parses an interval from a minute to a year.
pub(super) fn interval_ms(text: &str) -> Option<u64> {
    let ms = u64::try_from(duration::parse(text)?).ok()? / 1_000_000;
    (INTERVAL_MS_MIN..=366 * DAY_MS).contains(&ms).then_some(ms)
}

pub(super) fn time(unix_ms: u64) -> Time {
    times::typed(unix_ms / 1_000 * 1_000)
}

/// Returns 0 for no time.
pub(super) fn unix_ms(time: Option<&Time>) -> u64 {
    time.map_or(0, times::unix_ms)
}

/// Drops a status's empty fields, and the nulls in them.
fn compact(mut status: Value) -> Value {
    fn drop_nulls(value: &mut Value) {
        if let Value::Object(fields) = value {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
    }
    drop_nulls(&mut status);
    if let Value::Object(fields) = &mut status {
        fields.retain(|_, value| value.as_str() != Some(""));
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_statuses_are_read_in_full() {
        let [repository, backup, restore]: [Value; 3] =
            serde_json::from_str(include_str!("../../fixtures/objects-1.json")).unwrap();
        assert_eq!(Repository::parse(REPOSITORIES, repository).unwrap().changed(), None);
        assert_eq!(Backup::parse(BACKUPS, backup).unwrap().changed(), None);
        assert_eq!(Restore::parse(RESTORES, restore).unwrap().changed(), None);
    }

    proptest::proptest! {
        #[test]
        fn task_names_round_trip(namespace in "[a-z]{0,9}", name in "[a-z0-9](\\.?[a-z0-9]){0,9}", id: u64, any in ".*") {
            let text = format!("{BACKUPS}.{namespace}.{name}.{id}");
            assert_eq!(parse_task_name(&text), Some((BACKUPS, &*namespace, &*name, id)));
            assert_eq!(parse_task_name(&format!("secrets.{any}")), None);
        }
    }
}

//! Routes, limits and bodies of the import API.

use serde::{Deserialize, Serialize};

/// The start of every route. `GET` returns [`Facts`].
pub const PATH: &str = "/engenho/v1/import";
/// `POST` [`Begin`]: [`Progress`].
pub(crate) const BEGIN: &str = "/begin";
/// `POST ?pass=N` one JSON object per line: [`Written`].
pub(crate) const OBJECTS: &str = "/objects";
/// `POST` [`EndPass`]: [`Progress`]. The client repeats it until the pass is complete.
pub(crate) const END_PASS: &str = "/end-pass";
/// `POST` [`Finish`]: [`Progress`].
pub(crate) const FINISH: &str = "/finish";

/// The ConfigMap in `kube-system` with the behaviour of the source. Members only store it.
pub const BASELINE: &str = "engenho-import-baseline";

/// Maximum size of a batch, which is that of any API request.
pub(crate) const BATCH_BYTES_MAX: usize = engenho_apiserver::status::BODY_BYTES_MAX;
/// Maximum number of objects in a batch.
pub(crate) const BATCH_OBJECTS_MAX: usize = 1_000;
/// Maximum number of names in a [`Sample`].
const NAMES_MAX: usize = 10;

/// The properties of the cluster that receives an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Facts {
    /// The cluster ID.
    pub cluster: String,
    /// The Kubernetes version, such as `1.36`.
    pub version: String,
    /// The Service ranges, with the primary one first.
    pub service_cidrs: Vec<String>,
    /// The pod ranges.
    pub pod_cidrs: Vec<String>,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// The DNS domain.
    pub domain: String,
    /// The Node objects.
    pub nodes: Vec<serde_json::Value>,
    /// The room in the store quota; `None` without a quota.
    pub free_bytes: Option<u64>,
    /// The reason why no import can begin, with its remedy.
    pub obstacle: Option<String>,
    /// The current or finished import.
    pub import: Option<Progress>,
}

/// The request to begin an import, or its next pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Begin {
    /// The uid of the source's namespace `kube-system`.
    pub source: String,
    /// The source's URL, for messages.
    pub server: String,
    /// The expected number of objects, or zero.
    pub objects: u64,
    /// Their expected size as JSON, or zero.
    pub bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EndPass {
    pub pass: u64,
    /// Resources or groups whose absent objects are kept.
    pub unread: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Finish {
    pub force: bool,
    /// The workloads that start without the awaited admission webhooks, as `NAMESPACE/NAME`.
    #[serde(default, rename = "withoutWebhooks")]
    pub without_webhooks: Vec<String>,
}

/// The phases of an import, in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The leader is stopping its controllers.
    #[default]
    Stopping,
    /// A pass is under way, or was interrupted.
    Copying,
    /// The latest pass is complete. Another one may begin.
    Copied,
    /// The leader is preparing the objects for the controllers.
    Finishing,
    /// The controllers run, and some admission webhooks have had no ready pod yet.
    Starting,
    /// The import has no further effect.
    Finished,
}

/// The state of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// The phase.
    pub phase: Phase,
    /// See [`Begin::source`].
    pub source: String,
    /// See [`Begin::server`].
    pub server: String,
    /// The number of the latest pass, from 1. The counts below are complete once it has ended.
    pub pass: u64,
    /// The number of imported objects.
    pub objects: u64,
    /// The objects of earlier passes that this one removed.
    pub removed: Sample,
    /// The objects that this pass could not store.
    pub rejected: Sample,
    /// The objects whose owner or claim is missing. The finish removes the owner reference, or sets the policy `Retain`.
    pub orphans: Sample,
    /// The Services of the awaited admission webhooks, as `NAMESPACE/NAME`.
    pub webhooks: Vec<String>,
    /// The summary of the grants that the finish wrote.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
}

/// A number of objects, with the names of the first few.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The number of objects.
    pub count: u64,
    /// Names such as `deployments.apps shop/web`.
    pub names: Vec<String>,
}

impl Sample {
    pub(crate) fn add(&mut self, name: impl std::fmt::Display) {
        self.count += 1;
        if self.names.len() < NAMES_MAX {
            self.names.push(name.to_string());
        }
    }
}

impl std::fmt::Display for Sample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.names.join(", "))?;
        match self.count.saturating_sub(self.names.len() as u64) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The result of writing objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The number of new objects.
    pub created: u64,
    /// The number of objects that replaced one of the same name.
    pub updated: u64,
    /// The number of objects that have not changed in the source since they were imported.
    pub unchanged: u64,
    /// The objects that were not stored.
    pub rejected: Vec<Problem>,
    /// Remarks on stored objects, such as a dropped field.
    pub warnings: Vec<Problem>,
}

impl Written {
    /// Adds another result to this one.
    pub fn add(&mut self, other: Self) {
        self.created += other.created;
        self.updated += other.updated;
        self.unchanged += other.unchanged;
        self.rejected.extend(other.rejected);
        self.warnings.extend(other.warnings);
    }
}

/// A message about one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A name such as `deployments.apps shop/web`.
    pub object: String,
    /// The message.
    pub message: String,
}

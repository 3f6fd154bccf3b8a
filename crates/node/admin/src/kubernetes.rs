//! Request and response types for the cluster's Kubernetes version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Reach, Route, Timeout, call};

/// The cluster's Kubernetes version and settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesStatus {
    /// The version, such as `1.34`.
    pub version: String,
    /// DNS domain of Services and pods.
    pub cluster_domain: String,
    /// Issuer of service account tokens.
    pub service_account_issuer: String,
    /// The feature gates that the operator has set.
    pub feature_gates: BTreeMap<String, bool>,
    /// Live members that do not run the version yet.
    pub pending: Vec<String>,
}

/// A request to raise the version.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubernetesRequest {
    /// The new version.
    pub version: String,
    /// Only check the members and list the changes.
    pub dry_run: bool,
}

call!(
    KubernetesRequest => KubernetesUpgrade,
    Route::post("/v1/upgrade/kubernetes", Reach::Cluster).timeout(Timeout::File)
);

/// The output of `engenho upgrade kubernetes -o json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesUpgrade {
    /// The version before the request.
    pub from: String,
    /// The requested version.
    pub to: String,
    /// True for a dry run.
    pub dry_run: bool,
    /// Changes to the served kinds and the feature gates.
    pub changes: Vec<String>,
    /// Changes for stored objects.
    pub objects: Vec<ObjectChange>,
    /// Number of further changes for stored objects.
    pub objects_omitted: usize,
    /// Path of the snapshot from before the upgrade, on the member `snapshot_member`.
    pub snapshot: Option<String>,
    /// The member that saved the snapshot.
    pub snapshot_member: Option<String>,
}

/// An effect of the new version on a stored object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectChange {
    /// The object's kind.
    pub kind: String,
    /// Its namespace; empty if it has none.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The effect.
    pub message: String,
}

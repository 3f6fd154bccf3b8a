//! Requests and answers of the local socket about the cluster's keys.

use revoada_core::rotation::{KeyKinds, Phase};
use serde::{Deserialize, Serialize};

/// A request about key rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum KeysRequest {
    /// Start a rotation.
    Rotate {
        /// The keys to replace.
        keys: KeyKinds,
        /// Its grace period.
        grace_s: u32,
    },
    /// End the grace periods of the rotation under way, if there is one.
    Finish,
}

/// The cluster's keys as one member knows them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeysStatus {
    /// When the CA that signs expires, in milliseconds since the Unix epoch.
    pub ca_expires_ms: u64,
    /// Whether that CA can sign its successor.
    pub ca_can_cross_sign: bool,
    /// Whether this member holds the keys.
    pub has_keys: bool,
    /// The provider that wraps them on its disk.
    pub provider: Option<String>,
    /// The latest rotation.
    pub rotation: Option<RotationStatus>,
    /// Replicas that have not applied its latest step. The next one waits for them.
    pub waiting_for: Vec<String>,
    /// Other live members that have not.
    pub behind: Vec<String>,
}

/// A rotation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationStatus {
    /// The keys that it replaces.
    pub keys: KeyKinds,
    /// Its phase.
    pub phase: Phase,
    /// When that began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Its grace period.
    pub grace_seconds: u32,
}

impl KeysStatus {
    /// Returns whether a rotation is under way.
    pub fn is_rotating(&self) -> bool {
        self.rotation
            .as_ref()
            .is_some_and(|rotation| rotation.phase != Phase::Dropped)
    }
}

//! The calls for key status and key rotation.

use revoada_core::rotation::{KeyKinds, Phase};
use serde::{Deserialize, Serialize};

use crate::access::AccessReply;
use crate::{Reach, Route, call};

/// A request to start or finish a key rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum KeysRequest {
    /// Start a rotation.
    Rotate {
        /// The keys to replace.
        keys: KeyKinds,
        /// Grace period of the rotation, in seconds.
        grace_s: u32,
    },
    /// End the grace periods of the rotation in progress, if there is one.
    Finish,
}

call!(KeysRequest => AccessReply, Route::post("/v1/keys", Reach::Cluster));

/// Returns the passphrase of automatic snapshots that is derived from the encryption key.
#[derive(Serialize, Deserialize)]
pub struct GetPassphrase;

call!(GetPassphrase => String, Route::get("/v1/keys/passphrase", Reach::Member));

/// Returns the passphrase of automatic snapshots, followed by the earlier ones.
#[derive(Serialize, Deserialize)]
pub struct ListPassphrases;

call!(ListPassphrases => Vec<String>, Route::get("/v1/keys/passphrases", Reach::Member));

/// Returns the state of the cluster's keys.
#[derive(Serialize, Deserialize)]
pub struct GetKeys;

call!(GetKeys => KeysStatus, Route::get("/v1/keys", Reach::Cluster));

/// Status of the cluster's keys, as seen by one member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeysStatus {
    /// Expiry of the signing CA, in milliseconds since the Unix epoch.
    pub ca_expires_ms: u64,
    /// True if the signing CA can cross-sign its successor.
    pub ca_can_cross_sign: bool,
    /// True if this member has the keys.
    pub has_keys: bool,
    /// The key provider that wraps the keys on this member's disk.
    pub provider: Option<String>,
    /// The latest rotation.
    pub rotation: Option<RotationStatus>,
    /// True if an expelled member may have a key that is still valid. The leader rotates it.
    #[serde(default)]
    pub exposed: bool,
    /// Replicas that have not applied the rotation's latest step. The next step waits for them. Also this member, until
    /// it has renewed its admin kubeconfig.
    pub waiting_for: Vec<String>,
    /// Other live members that have not applied the latest step.
    pub behind: Vec<String>,
}

/// Status of a key rotation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationStatus {
    /// The kinds of keys that are replaced.
    pub keys: KeyKinds,
    /// The current phase.
    pub phase: Phase,
    /// Start of the phase, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Grace period of the rotation, in seconds.
    pub grace_seconds: u32,
}

impl KeysStatus {
    /// Returns true if a rotation is in progress.
    pub fn is_rotating(&self) -> bool {
        self.rotation
            .as_ref()
            .is_some_and(|rotation| rotation.phase != Phase::Dropped)
    }
}

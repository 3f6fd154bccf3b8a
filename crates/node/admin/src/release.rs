//! Request and response types for release keys and signed upgrades.

use std::path::PathBuf;

use revoada_core::Hash32;
use serde::{Deserialize, Serialize};

use crate::{Reach, Route, Timeout, call};

/// A request about signed releases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReleaseRequest {
    /// Roll out binaries with a manifest that need not be beside them.
    Start {
        /// Absolute paths of the binaries.
        binaries: Vec<PathBuf>,
        /// Absolute path of the manifest.
        manifest: PathBuf,
    },
    /// Roll out the binaries at these absolute paths without a signature, if the members ran them before.
    RollBack(Vec<PathBuf>),
    /// Add the public keys in this PEM text.
    AddKeys(String),
    /// Remove the key with this fingerprint.
    RemoveKey(String),
}

call!(ReleaseRequest => (), Route::post("/v1/upgrade/release", Reach::Member).timeout(Timeout::File));

/// The release keys, and the signatures that members have verified. Keys appear as their fingerprints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReleaseStatus {
    /// The current keys.
    pub keys: Vec<String>,
    /// The key that signed the latest upgrade's manifest.
    pub signer: Option<String>,
    /// True if the latest upgrade is a rollback without a signature.
    pub rollback: bool,
    /// The members that verified the binary of their latest upgrade.
    pub verified: Vec<VerifiedBinary>,
    /// The members that opted out of upgrades, and so verify nothing.
    pub opted_out: Vec<String>,
}

/// A binary that a member has verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedBinary {
    /// Name of the member.
    pub member: String,
    /// BLAKE3 hash of the binary.
    pub hash: Hash32,
    /// The key that signed its manifest.
    pub signer: String,
}

impl VerifiedBinary {
    /// Creates an entry.
    pub fn new(member: String, hash: Hash32, signer: String) -> Self {
        Self { member, hash, signer }
    }
}

//! Rolling upgrade steps recorded in blocks.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::id::{Hash32, MemberId};

/// Maximum number of binaries in one upgrade.
const BUILDS_MAX: usize = 16;

/// Maximum length of a version or architecture name, in bytes.
const TEXT_BYTES_MAX: usize = 64;

/// The new binary for one architecture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Build {
    /// Architecture as Kubernetes names it, such as `amd64`.
    pub architecture: String,
    /// BLAKE3 hash of the file.
    pub hash: Hash32,
}

/// One step of an upgrade. Append-only: the position of a variant is its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(tag = "type", rename_all = "camelCase", deny_unknown_fields)]
pub enum UpgradeStep {
    /// An operator started an upgrade.
    Begin {
        /// Version of the new binaries.
        version: String,
        /// One binary for each architecture.
        builds: Vec<Build>,
    },
    /// The leader ordered a member to restart.
    Restart {
        /// The member.
        member: MemberId,
        /// Hash of the binary to restart into.
        hash: Hash32,
    },
    /// The member runs the new binary and is healthy.
    Done {
        /// The member.
        member: MemberId,
        /// Hash of the running binary.
        hash: Hash32,
    },
    /// The upgrade ended. The block's reason gives the cause.
    End {
        /// True if every participating member runs the new binary.
        completed: bool,
    },
}

impl UpgradeStep {
    /// Returns the member that the step applies to.
    pub fn member(&self) -> Option<MemberId> {
        match self {
            Self::Restart { member, .. } | Self::Done { member, .. } => Some(*member),
            Self::Begin { .. } | Self::End { .. } => None,
        }
    }

    /// Returns whether the text and list fields are within their limits.
    pub(super) fn is_well_formed(&self) -> bool {
        let Self::Begin { version, builds } = self else {
            return true;
        };
        let is_word =
            |text: &str| (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
        is_word(version)
            && (1..=BUILDS_MAX).contains(&builds.len())
            && builds.iter().all(|build| is_word(&build.architecture))
    }
}

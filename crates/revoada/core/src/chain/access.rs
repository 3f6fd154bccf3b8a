//! Access changes recorded in blocks: classes, holds, tickets, certificates, key rotations and admitted workloads.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::class::Class;
use crate::command::Hold;
use crate::id::{Hash32, MemberId};

/// Maximum total size of a certificate's user and groups, in bytes.
const SUBJECT_BYTES_MAX: usize = 4096;

/// One change of access. Append-only: the position of a variant is its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase",
    deny_unknown_fields
)]
pub enum AccessChange {
    /// A control member became a node, or the reverse.
    Class {
        /// The member.
        member: MemberId,
        /// The member's new class.
        class: Class,
    },
    /// A ticket was issued.
    TicketIssued {
        /// Hash of the ticket's secret.
        ticket: Hash32,
        /// Class of the members that the ticket admits.
        class: Class,
        /// Expiry time, in milliseconds since the Unix epoch.
        expires_ms: u64,
        /// Maximum number of members that the ticket admits.
        uses: u32,
    },
    /// A ticket was revoked.
    TicketRevoked {
        /// Hash of the ticket's secret.
        ticket: Hash32,
    },
    /// A client certificate was issued for a kubeconfig.
    CertificateIssued {
        /// The certificate's serial number, in lower-case hexadecimal.
        serial: String,
        /// The certificate's user.
        user: String,
        /// The user's groups.
        groups: Vec<String>,
        /// Expiry time, in milliseconds since the Unix epoch.
        expires_ms: u64,
    },
    /// A client certificate was revoked.
    CertificateRevoked {
        /// The certificate's serial number, in lower-case hexadecimal.
        serial: String,
    },
    /// A member was drained or pinned to a role, or released.
    Hold {
        /// The member.
        member: MemberId,
        /// The member's new hold; `None` clears it.
        hold: Option<Hold>,
    },
    /// A step in a rotation of the cluster's keys.
    KeyRotation {
        /// The step.
        step: crate::rotation::Step,
    },
    /// Workloads were admitted under image policies. Requires format level 4.
    Receipts {
        /// Root of the Merkle tree over their receipts.
        root: Hash32,
        /// Number of receipts.
        count: u32,
    },
    /// An operator asked for a shell command to run on the members' hosts. Requires format level 7.
    Command {
        /// The command, of at most [`AccessChange::COMMAND_BYTES_MAX`].
        command: String,
    },
}

/// Returns whether `text` is a complete serial number as stored in blocks: 16 to 20 bytes in lower-case hexadecimal.
pub fn is_serial(text: &str) -> bool {
    (32..=40).contains(&text.len()) && data_encoding::HEXLOWER.decode(text.as_bytes()).is_ok()
}

impl AccessChange {
    /// Maximum size of a recorded command, in bytes.
    pub const COMMAND_BYTES_MAX: usize = 4096;

    /// Returns the lowest format level at which this change may be recorded.
    pub fn level(&self) -> u32 {
        match self {
            Self::Receipts { .. } => crate::format::RECEIPTS,
            Self::Command { .. } => crate::format::CUSTODY,
            _ => crate::format::CLASSES,
        }
    }

    /// Returns whether the text fields are within their limits.
    pub(super) fn is_well_formed(&self) -> bool {
        match self {
            Self::CertificateIssued {
                serial, user, groups, ..
            } => {
                let bytes: usize = groups.iter().chain([user]).map(|name| name.len() + 1).sum();
                is_serial(serial) && bytes <= SUBJECT_BYTES_MAX
            }
            Self::CertificateRevoked { serial } => is_serial(serial),
            Self::Command { command } => command.len() <= Self::COMMAND_BYTES_MAX,
            Self::Class { .. }
            | Self::TicketIssued { .. }
            | Self::TicketRevoked { .. }
            | Self::Hold { .. }
            | Self::KeyRotation { .. }
            | Self::Receipts { .. } => true,
        }
    }
}

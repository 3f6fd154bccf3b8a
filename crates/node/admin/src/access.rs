//! Requests and answers of the local socket about classes, tickets and kubeconfigs.

use revoada_core::Class;
use serde::{Deserialize, Serialize};

/// A change of who has access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum AccessRequest {
    /// Change a member's class.
    Class {
        /// Its name, id or the beginning of its id.
        member: String,
        /// The new class.
        class: Class,
    },
    /// Revoke the ticket whose id begins so.
    RevokeTicket(String),
    /// Revoke the kubeconfig whose id begins so.
    RevokeKubeconfig(String),
}

/// The answer to an [`AccessRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessReply {
    /// Whether the format level was raised for it.
    pub raised_level: bool,
}

/// The credentials that the cluster has issued.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AccessLists {
    /// Valid tickets.
    pub tickets: Vec<TicketRow>,
    /// Recorded kubeconfigs that have not expired.
    pub kubeconfigs: Vec<KubeconfigRow>,
    /// Whether the format level is one that records kubeconfigs.
    pub recorded: bool,
}

/// A valid ticket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TicketRow {
    /// Hash of its secret.
    pub id: String,
    /// Class of the members that it admits.
    pub class: Class,
    /// Its expiry, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// How many more members it admits.
    pub uses_left: u32,
    /// Name of the member that issued it, if that is recorded.
    pub issuer: Option<String>,
}

/// A recorded kubeconfig.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KubeconfigRow {
    /// Serial number of its certificate.
    pub id: String,
    /// Its user.
    pub user: String,
    /// That user's groups.
    pub groups: Vec<String>,
    /// Its expiry, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Name of the member that issued it.
    pub issuer: String,
    /// Whether it is revoked.
    pub revoked: bool,
}

//! The calls of access control: member classes, join tickets and kubeconfigs.

use foundation::failure::{Failure, FailureKind};
use revoada_core::Class;
use revoada_core::rotation::KeyKinds;
use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, Reach, Route, call};

/// A request to change access to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum AccessRequest {
    /// Change a member's class.
    Class {
        /// The member's name, ID or ID prefix.
        member: String,
        /// The new class.
        class: Class,
    },
    /// Revoke the ticket with this ID prefix.
    RevokeTicket(String),
    /// Revoke the kubeconfig with this ID prefix.
    RevokeKubeconfig(String),
}

call!(AccessRequest => AccessReply, Route::post("/v1/access", Reach::Cluster));

/// Response to an [`AccessRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessReply {
    /// Always false. The command line of 0.4.0 requires the field.
    pub raised_level: bool,
}

/// A request to expel a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExpelRequest {
    /// The member's name, ID or ID prefix.
    pub member: String,
    /// The operator's reason, which is recorded in the chain.
    pub reason: String,
    /// Skips the checks for the only relay, and for last copies of volumes and images.
    pub force: bool,
    /// The operator's statement that the disk is destroyed or still theirs, so that the credentials on it stay valid.
    pub disk_is_safe: bool,
}

call!(ExpelRequest => ExpelReply, Route::post("/v1/expel", Reach::Cluster));

/// An [`ExpelRequest`] as 0.4.0 accepts it. That release revokes no credentials.
#[derive(Serialize, Deserialize)]
struct ExpelWithoutRevocation {
    member: String,
    reason: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    force: bool,
}

call!(ExpelWithoutRevocation => (), ExpelRequest::ROUTE);

impl Client {
    /// Expels a member, also through a member of 0.4.0, whose upgrade may be waiting for that.
    pub async fn expel(&self, request: &ExpelRequest) -> Result<ExpelReply, ClientError> {
        match self.call(request).await {
            Err(error) if error.is_usage() && self.is_previous_release().await => {}
            reply => return reply,
        }
        if !request.disk_is_safe {
            return Err(ClientError::Failed(Failure {
                kind: FailureKind::Refused,
                message: "the member that answers runs an older release, which leaves the credentials of an expelled \
                          member valid: add --disk-is-safe; if the disk is not safe, then run `engenho ticket revoke` \
                          for each ticket, and `engenho rotate all --now`"
                    .to_owned(),
            }));
        }
        let older = ExpelWithoutRevocation {
            member: request.member.clone(),
            reason: request.reason.clone(),
            force: request.force,
        };
        self.call(&older).await?;
        Ok(ExpelReply {
            images_unchecked: !request.force,
            ..ExpelReply::default()
        })
    }
}

/// Response to an [`ExpelRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExpelReply {
    /// True if the member's images could not be checked for last copies.
    pub images_unchecked: bool,
    /// The tickets and join secrets that the expulsion has revoked.
    pub revoked: Vec<TicketRow>,
    /// The tickets and join secrets that stay valid.
    pub kept: Vec<TicketRow>,
    /// The keys that the leader is rotating.
    pub rotated: KeyKinds,
    /// The failover that the cluster has lost with the member, if any.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub lost_failover: Option<String>,
}

/// Lists tickets and kubeconfigs.
#[derive(Serialize, Deserialize)]
pub struct ListAccess;

call!(ListAccess => AccessLists, Route::get("/v1/access", Reach::Cluster));

/// The credentials that the cluster has issued.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AccessLists {
    /// Valid tickets.
    pub tickets: Vec<TicketRow>,
    /// Recorded kubeconfigs that have not expired.
    pub kubeconfigs: Vec<KubeconfigRow>,
    /// True if the cluster's format level supports recording kubeconfigs.
    pub recorded: bool,
}

/// A valid ticket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TicketRow {
    /// Hash of the ticket's secret.
    pub id: String,
    /// Class of the members that the ticket admits.
    pub class: Class,
    /// Expiry, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Number of remaining uses.
    pub uses_left: u32,
    /// Name of the issuing member, if it is recorded.
    pub issuer: Option<String>,
}

/// A recorded kubeconfig.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KubeconfigRow {
    /// Serial number of the client certificate.
    pub id: String,
    /// User name.
    pub user: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Expiry, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Name of the issuing member.
    pub issuer: String,
    /// True if the certificate is revoked.
    pub revoked: bool,
}

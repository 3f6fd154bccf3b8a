//! Hooks of roles and bindings: privilege escalation prevention.

use async_trait::async_trait;
use serde_json::Value;

use super::Hooks;
use crate::authorizer::{EscalationError, RbacWrite};
use crate::context::Context;
use crate::protocol::status::Status;

/// Hooks of the four kinds of `rbac.authorization.k8s.io`.
pub(super) struct Rbac;

#[async_trait]
impl Hooks for Rbac {
    /// Rejects a role or binding that grants permissions which the user does not hold.
    async fn authorize_write(
        &self,
        context: &Context,
        name: &str,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        let write = RbacWrite {
            identity: &context.identity,
            resource: &context.resource.plural,
            namespace: &context.info.namespace,
            name: &context.info.path_name,
            new,
            old,
        };
        let refused = match context.server.deps.authorizer.check_escalation(&write).await {
            Ok(()) => return Ok(()),
            Err(refused) => refused,
        };
        Err(match refused {
            EscalationError::Forbidden { message } => Status::forbidden(context.gr(), name, &message),
            EscalationError::RoleNotFound { name, .. } => Status::not_found(context.gr(), &name),
            EscalationError::RoleKind { .. } | EscalationError::Object { .. } => {
                Status::bad_request(refused.to_string())
            }
        })
    }
}

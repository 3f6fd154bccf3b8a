//! Authorization: the [`Authorizer`] trait, and the chain of Node, RBAC and webhook authorizers that implements it.

mod chain;
mod metrics;
mod node_graph;
mod review;
mod store;
pub(crate) mod users;
mod webhook;

use std::sync::Arc;

use async_trait::async_trait;
pub use chain::{AuthorizerChain, ConfigurationFiles};
use engenho_authz::Policy;
pub use engenho_authz::{Attributes, Decision, EscalationError, Identity, RbacWrite, RuleReview, Verdict};
use prometheus::proto::MetricFamily;
pub(crate) use review::{read_attributes, selector_errors, spec};
pub use store::StoreAuthorizer;
pub use webhook::WebhookDeps;

pub use crate::outbound::endpoint::Endpoint;

/// Authorizes requests.
#[async_trait]
pub trait Authorizer: Send + Sync + 'static {
    /// Authorizes a request without blocking. Returns `None` if a webhook has to be called.
    fn decide(&self, attributes: &Attributes) -> Option<Decision>;

    /// Authorizes a request, within a bounded time.
    async fn authorize(&self, attributes: &Attributes) -> Decision;

    /// Returns the rules that apply to `identity` in `namespace`, for a SelfSubjectRulesReview.
    fn rules(&self, identity: &Identity, namespace: &str) -> RuleReview;

    /// Returns the roles and bindings of the cluster.
    fn rbac(&self) -> Arc<Policy>;

    /// Checks that writing a role or binding does not escalate the user's privileges.
    async fn check_escalation(&self, write: &RbacWrite<'_>) -> Result<(), EscalationError>;

    /// Returns the authorizer's metrics.
    fn metrics(&self) -> Vec<MetricFamily> {
        Vec::new()
    }
}

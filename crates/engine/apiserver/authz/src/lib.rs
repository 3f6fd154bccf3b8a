//! Authorization of API requests (RBAC, Node authorizer), and identities from certificates and static tokens.
//!
//! Decisions are computed from a compiled [`Policy`] and plain data. This crate reads no clock, file or socket.
//!
//! - [`Policy`]: compiled RBAC roles and bindings; [`Policy::authorize`] evaluates a request.
//! - [`authorize_node`]: the Node authorizer, which uses the [`NodeGraph`].
//! - [`structured`]: AuthorizationConfiguration, which defines the authorizer chain.
//! - [`union`]: combines the decisions of several authorizers.
//! - [`privilege`]: privilege escalation prevention for roles and bindings.
//! - [`reconcile`]: reconciliation of the bootstrap roles and bindings.
//! - [`aggregate`]: ClusterRole aggregation.
//! - [`authn`]: identities of client certificates, static tokens and service accounts.

pub mod aggregate;
pub mod attributes;
pub mod authn;
pub mod graph;
mod node;
mod objects;
mod policy;
pub mod privilege;
pub mod reconcile;
mod review;
mod rule;
pub mod structured;
mod symbols;
pub mod union;

pub use aggregate::{AggregateError, Aggregated, aggregate};
pub use attributes::{Attributes, Decision, Identity, Verdict};
pub use authn::{CertificateError, TokenFileError, TokenTable, identity_from_certificate, service_account_identity};
pub use graph::NodeGraph;
pub use node::{NODE_RULES_UNKNOWN, authorize_node, node_name};
pub use policy::{Policy, SHARED_BY, SkippedObject, administration};
pub use privilege::{EscalationError, RbacWrite, rbac_escalation_allowed, rbac_escalation_question};
pub use review::{NonResourceRule, ResourceRule, RuleReview};
pub use rule::PolicyRule;
pub use union::Union;

/// The superuser group, which bypasses authorization.
pub const GROUP_MASTERS: &str = "system:masters";
/// The RBAC API group.
pub const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

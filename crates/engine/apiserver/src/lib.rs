//! The Kubernetes API over HTTP.
//!
//! [`Door`] is the TLS listener of every member; [`ApiServer`] is the service that a member with a replica runs.
//! Between the two stands [`Router`]: requests go to the local service, over the mesh, or get a clear refusal.
//!
//! A request passes `filters`, a `handlers` function, the generic `registry`, `admission` and the `strategy` of its kind,
//! and ends in `storage`. The modules below are listed from the top layer down, and none imports from a group above its
//! own. `cargo xtask tidy` fails on an import cycle between them.

// Listener and entry points.
pub mod bootstrap;
pub mod door;
pub mod router;
pub mod server;

// Filter chain.
mod filters;

// Verbs, subresources and non-resource paths.
mod handlers;

// Create, update and delete for any kind; bearer token authentication.
mod authn;
mod registry;

// Admission plugins, policies and webhooks.
mod admission;

// What differs between kinds.
#[deprecated(note = "use `engenho_strategy::Strategy`")]
pub mod kinds;
mod strategy;

// Request context and shared server state.
mod context;

// The components that the server state holds.
mod admission_config;
pub mod audit;
pub mod authorizer;
mod discovery;
mod fairness;
mod metrics;
pub mod outbound;
pub mod tokens;

// Objects in the replicated store.
pub mod storage;

// HTTP conventions and utilities.
mod base;
mod protocol;

pub use audit::{AuditLog, FilesError, Rotation};
pub use authorizer::{
    Attributes, Authorizer, AuthorizerChain, ConfigurationFiles, Decision, Endpoint, Identity, StoreAuthorizer,
    Verdict, WebhookDeps,
};
pub use base::object;
pub use bootstrap::{bootstrap, bootstrap_node_controller, roles};
pub use context::heartbeat;
pub use context::heartbeat::{Heartbeat, Heartbeats, NoHeartbeats};
pub use context::observers::Observers;
pub use door::{
    Anonymous, ClientRoots, Connection, Door, DoorDeps, DoorOptions, FrontProxy, Passthrough, PeerCertificate,
    Revocations, RootsError, ServeOptions, send_as, serve_corked, serve_stream,
};
pub use engenho_admission::is_restricted_node_label;
pub use engenho_audit::{Policy as AuditPolicy, chain as audit_chain};
pub use engenho_podsecurity as pod_security;
pub use handlers::proxy::passes_through;
pub use metrics::DoorMetrics;
pub use outbound::ProxyCertificate;
pub use protocol::body::{Body, BoxError};
pub use protocol::identity::{Peer, identity_from_headers, identity_to_headers};
pub use protocol::status::Status;
pub use protocol::{behind, body, identity, status};
pub use registry::validate;
pub use router::{RemoteApi, RemoteError, Router, Target};
pub use server::{ApiServer, Deps, Options, VersionInfo};
pub use storage::Fence;
pub use storage::quota::StoreQuota;
pub use storage::repeat::Attempt;
pub use storage::seal::{SealError, SealPolicy, Sealer};
pub use storage::{repeat, seal};
pub use tokens::{BearerToken, OidcTokens, TokenAuthenticator, TokenError, WebhookSettings, WebhookTokens};

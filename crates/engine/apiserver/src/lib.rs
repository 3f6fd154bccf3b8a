//! The Kubernetes API server, engenho's counterpart of kube-apiserver.
//!
//! Every member runs a [`Listener`], which terminates TLS and authenticates client certificates. A member that has a
//! replica of the store also runs an [`ApiServer`]. The [`Router`] between the two sends each request to the local
//! server, forwards it over the mesh to another member, or responds with a 503.
//!
//! An [`ApiServer`] passes a request through the filter chain (`filters`), a handler (`handlers`), the generic
//! `registry`, `admission` and the `strategy` of its kind, down to `storage`. Start reading at `filters/mod.rs`.
//!
//! The modules below are listed from the top layer down, and none imports from a group above its own. `cargo xtask
//! tidy` fails on an import cycle between them.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

// Listener and entry points.
pub mod bootstrap;
pub mod import;
pub mod listener;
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

// Limits on users whose rights end at a namespace, and the grants that lift them.
pub mod grants;
pub mod tenants;

// Per-kind behaviour.
mod strategy;

// Request context and shared server state.
mod context;

// Components of the server state.
mod admission_config;
pub mod audit;
pub mod authorizer;
mod cache;
mod discovery;
mod flowcontrol;
mod metrics;
pub mod outbound;
mod resource_metrics;
pub mod tokens;

// Object storage on the replicated store.
pub mod storage;

// HTTP conventions and utilities.
mod base;
mod protocol;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use admission_config::manifests::{ManifestError, ManifestPlugin, ManifestProblem, Manifests, StaticAdmission};
pub use audit::{AuditLog, AuditLogError, Rotation};
pub use authorizer::{
    Attributes, Authorizer, AuthorizerChain, ConfigurationFiles, Decision, Endpoint, Identity, StoreAuthorizer,
    Verdict, WebhookDeps,
};
pub use base::{object, projection};
pub use bootstrap::{bootstrap, bootstrap_node_controller, roles};
pub use context::heartbeat::{Heartbeat, Heartbeats, NoHeartbeats};
pub use context::observers::Observers;
pub use context::{extension, heartbeat};
pub use engenho_admission::{Plugin as AdmissionPlugin, Plugins as AdmissionPlugins, is_restricted_node_label};
pub use engenho_audit::{Policy as AuditPolicy, chain as audit_chain};
pub use engenho_podsecurity as pod_security;
pub use flowcontrol::shares::{Share, Shares, client_of};
pub use handlers::proxy::passes_through;
pub use listener::{
    Anonymous, ClientRoots, Connection, FrontProxy, Listener, ListenerDeps, ListenerOptions, Passthrough,
    PeerCertificate, Revocations, RootsError, ServeOptions, send_as, serve_corked, serve_stream,
};
pub use metrics::{ConfigLoads, ListenerMetrics};
pub use outbound::ProxyCertificate;
pub use protocol::body::{Body, BoxError};
pub use protocol::identity::{Peer, identity_from_headers, identity_to_headers};
pub use protocol::status::Status;
pub use protocol::{body, identity, stale_read, status};
pub use registry::validate;
pub use router::{RemoteApi, RemoteError, Router, Target};
pub use server::{ApiServer, Deps, Options, VersionInfo};
pub use storage::Fence;
pub use storage::encryption::{EncryptionError, EncryptionPolicy, Encryptor};
pub use storage::quota::StoreQuota;
pub use storage::retry::Attempt;
pub use storage::{encryption, retry};
pub use tokens::{
    BearerToken, IssuerError, JwksFetches, OidcTokens, TokenAuthenticator, TokenError, WebhookSettings, WebhookTokens,
};

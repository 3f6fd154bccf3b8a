//! The configuration of the gateway's data plane. The leader computes it from Gateways, routes and Ingresses.
//!
//! It is a map of [`Entry`] values, so that a change travels as a [`Delta`]. Members of adjacent releases exchange these
//! types as JSON: add only fields that have a default, and never change the meaning of one.

mod contract;
mod delta;
mod frontend;
mod guard;
pub mod hostname;
mod options;
pub mod outside;
mod password;
mod pattern;
mod route;
mod template;

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub use self::contract::{CONTRACT_PREFIX, Interception, TrafficPolicy};
pub use self::delta::{Delta, Entries, Key};
pub use self::frontend::{
    CertificateRef, ClientValidation, EVERY_NAMESPACE, Frontend, KeyPair, Listener, Mode, OWNED_LISTENER,
    SELF_SIGNED_KEY, Socket, Transport, VALIDATION_LISTENER, guest_listener, is_validation_path, owner_listener,
};
pub use self::guard::{BasicAuth, ClientCertificate, ClientLimits, ForwardAuth, Guards};
pub use self::options::{Edge, ErrorPages, External, NextUpstream, ProxyOptions};
pub use self::password::{HashError, HashScheme};
pub use self::pattern::{Pattern, PatternError};
pub use self::route::{
    Affinity, Attachment, BackendRef, Cors, Filter, HeaderChanges, Match, Mirror, PathMatch, PathRewrite, Redirect,
    Retry, Route, Rule, Timeouts, ValueMatch, compile_regex,
};
pub use self::template::{Piece, Template};

/// One part of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Entry {
    /// One port of a Gateway.
    Frontend(Frontend),
    /// A route, or one host of an Ingress.
    Route(Route),
    /// One port of a Service.
    Backend(Backend),
    /// The content of a TLS Secret.
    Certificate(KeyPair),
    /// A pending ACME HTTP-01 challenge.
    Challenge(Challenge),
    /// The calls of an HTTP contract.
    Interception(Interception),
    /// The traffic policy of a route.
    Policy(TrafficPolicy),
}

/// The endpoints of one port of a Service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backend {
    /// The endpoints that may get new requests.
    pub endpoints: Vec<SocketAddr>,
    /// True if the port speaks only HTTP/2.
    pub http2: bool,
    /// The TLS settings of a BackendTLSPolicy.
    pub tls: Option<BackendTls>,
    /// The server that HTTP requests go to, in place of `endpoints`.
    #[serde(skip_serializing_if = "is_default")]
    pub external: Option<Box<External>>,
}

impl Backend {
    /// Returns whether a Service port with this `appProtocol` speaks only HTTP/2.
    pub fn is_http2(app_protocol: &str) -> bool {
        matches!(app_protocol, "kubernetes.io/h2c" | "h2c" | "grpc")
    }
}

/// The verification of a backend's certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackendTls {
    /// The name for SNI. The certificate must have it, unless other names are listed.
    pub hostname: String,
    /// Trusted CAs in PEM. Without any, and without `system_roots`, every connection fails.
    pub ca_pem: String,
    /// True to trust the host's CAs.
    pub system_roots: bool,
    /// DNS names, of which the certificate must have one, or one of `uris`.
    pub dns_names: Vec<String>,
    /// URI names.
    pub uris: Vec<String>,
}

/// The response to `/.well-known/acme-challenge/TOKEN`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Challenge {
    /// The [`Frontend::gateway`] that answers it.
    pub gateway: String,
    /// The last segment of the path.
    pub token: String,
    /// The body of the response.
    pub response: String,
}

/// Returns whether a field has its default value, and can be left out of the JSON.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

//! Egress: the API server's requests to webhooks, aggregated API servers, kubelets and proxy backends.
//!
//! [`Outbound`] is the egress dialer, through which all of them go. [`Https`] implements it over TCP. A server without
//! one, as in the simulation, makes no requests. [`services`] resolves a Service to an endpoint from stored objects.

pub(crate) mod endpoint;
mod error;
mod https;
pub mod relay;
pub mod reverse_proxy;
pub mod services;
pub mod url;
pub(crate) mod webhook_client;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use engenho_catalog::Catalog;
use http::{Request, Response};
use revoada_core::env::Entropy;
use tokio_util::sync::CancellationToken;

pub use error::OutboundError;
pub use https::Https;

use crate::protocol::body::{self, Body, ReadBodyError};
use crate::storage::Storage;

/// Trust anchors for verifying a server's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Roots {
    /// A PEM bundle of CA certificates.
    Bundle(Bytes),
    /// The host's trust store.
    System,
    /// No verification.
    Unverified,
}

/// A client certificate and its private key, in PEM.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ClientCertificate {
    /// The certificate chain, leaf first.
    pub chain_pem: Bytes,
    /// The private key.
    pub key_pem: Bytes,
}

impl fmt::Debug for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCertificate").finish_non_exhaustive()
    }
}

/// TLS settings of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Tls {
    /// Trusted CAs.
    pub roots: Roots,
    /// DNS name or IP address that the server's certificate must be valid for.
    pub server_name: String,
    /// Client certificate to present.
    pub client: Option<ClientCertificate>,
}

/// Address and TLS settings of a server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Destination {
    /// DNS name or IP address, without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// `None` for plain HTTP.
    pub tls: Option<Arc<Tls>>,
    /// Name of the node if the server is its kubelet. The dialer may then use the mesh instead of `host`.
    pub node: Option<String>,
}

/// Extension of a request to a server outside the cluster. [`Https`] then tries the environment's proxy first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct External;

/// The egress dialer: an HTTP client for the API server's outgoing requests.
#[async_trait]
pub trait Outbound: Send + Sync {
    /// Sends a request and returns as soon as the response headers arrive. The URI is a path and query; a missing
    /// `Host` header is added. Connections are pooled, and a 101 response can be upgraded with `hyper::upgrade`. Only
    /// connecting has a timeout; the caller must bound the rest.
    async fn send(&self, to: &Destination, request: Request<Body>) -> Result<Response<Body>, OutboundError>;
}

/// Source of the client certificates that the API server presents to backends.
pub trait ProxyCertificate: Send + Sync + 'static {
    /// Returns a valid `front-proxy-client` certificate for aggregated API servers; `None` without its CA.
    fn current(&self) -> Option<ClientCertificate>;

    /// Returns a valid client certificate for kubelets; `None` without its CA.
    fn for_kubelets(&self) -> Option<ClientCertificate>;
}

/// Server state needed to send a request to a webhook, Service or kubelet.
pub(crate) struct Egress<'a> {
    /// The transport; `None` if outgoing requests are disabled.
    pub outbound: Option<&'a dyn Outbound>,
    /// Holds the Services and their endpoints.
    pub storage: &'a Storage,
    /// Picks among the endpoints of a Service.
    pub entropy: &'a dyn Entropy,
    /// Ends upgraded connections at shutdown.
    pub drain: &'a CancellationToken,
    /// The built-in resources.
    pub catalog: &'a Catalog,
    /// DNS domain of the cluster's Services.
    pub cluster_domain: &'a str,
}

/// A request whose response is buffered in memory.
#[derive(Debug)]
pub struct Call<'a> {
    /// The server.
    pub to: &'a Destination,
    /// The request.
    pub request: Request<Bytes>,
    /// Timeout of the whole exchange.
    pub timeout: Duration,
    /// Maximum size of the response body.
    pub response_bytes_max: usize,
}

/// Sends a request and reads the whole response.
pub async fn call(outbound: &dyn Outbound, call: Call<'_>) -> Result<Response<Bytes>, OutboundError> {
    let whole = async {
        let request = || call.request.clone().map(body::full);
        let result = match outbound.send(call.to, request()).await {
            // Retry once: the server may close a pooled connection just as it is reused.
            Err(OutboundError::Closed) => outbound.send(call.to, request()).await,
            result => result,
        };
        let (head, response) = result?.into_parts();
        match body::read(response, call.response_bytes_max).await {
            Ok(bytes) => Ok(Response::from_parts(head, bytes)),
            Err(ReadBodyError::TooLarge { bytes_max }) => Err(OutboundError::TooLarge { bytes_max }),
            Err(ReadBodyError::Broken(error)) => Err(OutboundError::Broken {
                reason: error.to_string(),
            }),
        }
    };
    tokio::time::timeout(call.timeout, whole)
        .await
        .unwrap_or(Err(OutboundError::Deadline))
}

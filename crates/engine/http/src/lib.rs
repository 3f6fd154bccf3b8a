//! Outbound HTTP: the rules for requests to registries, S3, ACME servers, Vault and other servers outside the cluster.
//!
//! | Subject | Start with |
//! |---|---|
//! | Clients and timeouts | [`Options`] |
//! | CAs and client certificates | [`Trust`], [`Identity`] |
//! | Proxies | [`Proxies`] |
//! | Redirects and retries | [`redirect`], [`retry`] |
//! | Error messages | [`Remedies`] |
//!
//! The API server has its own connection pool, for upgrades and Go's error messages. It uses [`tls_config`] and
//! [`Proxies::tunnel`].

mod client;
mod error;
pub mod pem;
mod proxy;
pub mod redirect;
pub mod retry;
#[cfg(test)]
mod tests;
mod tls;

pub use client::{Client, Options, read_past};
pub use error::{Error, ProxyFailure, Remedies};
pub use proxy::Proxies;
pub use reqwest::{Body, Method, RequestBuilder, Response, StatusCode, Url, header};
pub use tls::{Identity, Trust, tls_config};

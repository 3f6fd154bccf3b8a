//! The Kubernetes API's conventions over HTTP: request paths, options, content negotiation, bodies and errors.

pub(crate) mod codec;
pub(crate) mod forbidden;
pub(crate) mod gzip;
pub mod identity;
pub(crate) mod negotiate;
pub(crate) mod options;
pub(crate) mod query;
pub(crate) mod request;
pub(crate) mod respond;
pub(crate) mod segments;
pub mod stale_read;

pub use engenho_backend::{body, status};

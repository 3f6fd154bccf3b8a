//! Bearer token authentication: service account tokens, bootstrap tokens and OIDC ID tokens.
//!
//! This crate reads no clock, file or socket. The caller passes the time and the objects that a token is bound to. Only
//! key generation and signing use the operating system's random source.
//!
//! - [`TokenKeys`]: the signing and verification keys for service account tokens.
//! - [`Issuer`]: issues and authenticates service account tokens.
//! - [`bootstrap`]: bootstrap tokens, with which nodes join.
//! - [`structured`]: OIDC/JWT authenticators from an AuthenticationConfiguration.

pub mod bootstrap;
mod es512;
mod jose;
mod jws;
mod key_files;
mod keys;
pub mod legacy;
mod objects;
#[cfg(test)]
mod properties;
pub mod service_account;
pub mod structured;
mod verdict;

pub use keys::{KeysError, TokenKeys};
pub use objects::{Objects, data, encode};
pub use service_account::{Grant, Issuer, Reference};
pub use verdict::{Accepted, Rejected, common_audiences};

/// Maximum token length in bytes. A longer token is rejected without being parsed.
pub const TOKEN_BYTES_MAX: usize = 64 * 1024;

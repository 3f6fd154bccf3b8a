//! cofre: Secrets that hold references in place of values.
//!
//! A reference, `cofre://SOURCE/PATH`, names a SecretSource in the Secret's own namespace. The API server resolves it
//! when a kubelet asks, so the value is never stored.
//!
//! | module | purpose |
//! |---|---|
//! | `reference`, `source` | references, and the SecretSource kind |
//! | `sops`, `vault`, `generate` | the three types of source |
//! | `resolver` | the values of a Secret |
//! | `api` | admission, and the kubelet's request |
//! | `controller` | rotation, change detection and rollouts |

mod api;
mod controller;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod generate;
mod reference;
mod resolver;
mod sops;
mod source;
#[cfg(test)]
mod tests;
mod vault;

pub use api::SecretReferences;
pub use controller::add;

/// The API group of SecretSource.
pub const GROUP: &str = "cofre.engenho.io";
/// The definition of the kind, for the API server.
pub const KINDS: &str = include_str!("kinds.yaml");

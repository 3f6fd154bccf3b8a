//! Utilities that depend on neither HTTP nor the store.

pub(crate) mod base64;
pub(crate) mod random;
pub(crate) mod selector;
pub(crate) mod ttl_cache;

pub(crate) use engenho_apimachinery::time as times;
pub use engenho_backend::{object, projection};

//! Utilities that depend on neither HTTP nor the store.

pub(crate) mod base64;
pub mod object;
pub mod projection;
pub(crate) mod random;
pub(crate) mod selector;
pub(crate) mod ttl_cache;

pub(crate) use engenho_apimachinery::time as times;

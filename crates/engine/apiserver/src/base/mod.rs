//! Utilities that know nothing of HTTP or the store.

pub(crate) mod base64;
pub(crate) mod expiring;
pub mod object;
pub(crate) mod random;
pub(crate) mod selector;
pub(crate) mod times;

//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `EvictionError`")]
pub type Refusal = crate::eviction::EvictionError;

//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `GcPolicy`")]
pub type CollectPolicy = crate::GcPolicy;

#[deprecated(since = "0.2.0", note = "renamed to `GcResult`")]
pub type Collected = crate::GcResult;

#[deprecated(since = "0.2.0", note = "renamed to `InvalidReference`")]
pub type NoReference = crate::InvalidReference;

#[deprecated(since = "0.2.0", note = "renamed to `InvalidDigest`")]
pub use crate::InvalidDigest as NoDigest;

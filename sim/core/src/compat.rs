//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `Violation`")]
pub type Broken = crate::invariants::Violation;
#[deprecated(since = "0.2.0", note = "renamed to `Monitor`")]
pub type Watch = crate::invariants::Monitor;

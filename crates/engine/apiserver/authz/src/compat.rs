//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `ValidationContext`")]
pub type Surroundings<'a> = crate::structured::ValidationContext<'a>;

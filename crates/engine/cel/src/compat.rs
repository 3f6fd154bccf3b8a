//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `Attributes`")]
pub type Question<'q> = crate::Attributes<'q>;

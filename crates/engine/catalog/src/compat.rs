//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `GroupVersionKind`")]
pub type GroupKind = crate::GroupVersionKind;

#[deprecated(since = "0.2.0", note = "renamed to `UnknownKeywords`")]
pub type Unknown = crate::schema::UnknownKeywords;

//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `UsedNames`")]
pub type Claimed = crate::conditions::UsedNames;

#[deprecated(since = "0.2.0", note = "renamed to `RuleResults`")]
pub type Found = crate::instance::RuleResults;

#[deprecated(since = "0.2.0", note = "renamed to `UnknownFields`")]
pub type Unknown = crate::schema::UnknownFields;

//! Deprecated aliases of renamed public items.

pub use engenho_apimachinery::quote::{go_quoted, html_safe};

#[deprecated(since = "0.2.0", note = "renamed to `engenho_apimachinery::json`")]
pub mod get {
    pub use engenho_apimachinery::json::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `RuleInput`")]
pub type Call<'a> = crate::rules::RuleInput<'a>;

#[deprecated(since = "0.2.0", note = "renamed to `RuleResults`")]
pub type Found = crate::rules::RuleResults;

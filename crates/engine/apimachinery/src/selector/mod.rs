//! Label selectors, field selectors and node selectors.
//!
//! An empty label selector matches everything; a missing or invalid one matches nothing. To evaluate a label selector
//! inside a JSON object without compiling it, see [`crate::json_selector`].

mod fields;
mod labels;
mod macros;
mod nodes;
mod parse;
mod requirement;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use fields::{FieldSelector, FieldSelectorError, field_requirements};
pub use labels::{Selector, parts_match};
pub use nodes::{NodeTerm, RequiredNodes};
pub use requirement::{Expression, Operator};

/// Label values by key.
pub type Labels = BTreeMap<String, String>;

/// An invalid label selector. The messages are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    /// An expression has an unknown operator.
    #[error("{0:?} is not a valid label selector operator")]
    Operator(String),
    /// The string form cannot be parsed.
    #[error("{0}")]
    Syntax(String),
}

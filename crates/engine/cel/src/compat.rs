//! Deprecated aliases of renamed public items, and functions that take no Kubernetes version.

use engenho_features::Features;

use crate::device::{Selector, SelectorError};

#[deprecated(since = "0.2.0", note = "renamed to `Attributes`")]
pub type Question<'q> = crate::Attributes<'q>;

impl Selector {
    #[deprecated(since = "0.3.0", note = "assumes Kubernetes 1.34; use `Selector::compile_with`")]
    pub fn compile(expression: &str) -> Result<Self, SelectorError> {
        Self::compile_with(expression, Features::V1_34)
    }
}

//! CEL device selectors, compiled on first use.

use std::sync::OnceLock;

use engenho_cel::device::{Selector, SelectorError};
use k8s_openapi::api::resource::v1::DeviceSelector;

/// One selector of a DeviceClass or of a request.
#[derive(Debug)]
pub(crate) struct Expression {
    text: String,
    compiled: OnceLock<Result<Selector, SelectorError>>,
}

impl Expression {
    /// Reads a list of selectors. One without `cel` becomes the empty expression, which fails to compile.
    pub(crate) fn list(selectors: Option<&[DeviceSelector]>) -> Vec<Self> {
        let read = |selector: &DeviceSelector| Self {
            text: selector
                .cel
                .as_ref()
                .map(|cel| cel.expression.clone())
                .unwrap_or_default(),
            compiled: OnceLock::new(),
        };
        selectors.unwrap_or_default().iter().map(read).collect()
    }

    /// Returns the length of the source in bytes if it has yet to be compiled, else 0.
    pub(crate) fn uncompiled_bytes(&self) -> usize {
        self.compiled.get().map_or(self.text.len(), |_| 0)
    }

    /// Returns the compiled selector.
    pub(crate) fn compiled(&self) -> Result<&Selector, &SelectorError> {
        self.compiled
            .get_or_init(|| Selector::compile_stored(&self.text))
            .as_ref()
    }
}

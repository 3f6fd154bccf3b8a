//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `converter`")]
pub mod restore {
    pub use crate::converter::*;
}

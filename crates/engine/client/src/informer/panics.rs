//! Panic recovery for one watched object.
//!
//! An informer that restarted would list the same object and panic again, until that ends every member that watches it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::typed::Key;

/// Runs an event handler for one object. If it panics, logs the object and returns `None`.
pub fn skip_on_panic<T>(kind: &str, key: &Key, handler: impl FnOnce() -> T) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(handler));
    if result.is_err() {
        tracing::error!(kind, %key, "informer event handler panicked; skipping the object");
    }
    result.ok()
}

/// Turns a panic of `decode` into a decoding error. The panic hook has logged its message.
pub(super) fn in_decoder<T>(decode: impl FnOnce() -> serde_json::Result<T>) -> serde_json::Result<T> {
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_| Err(serde::de::Error::custom("the decoder panicked")))
}

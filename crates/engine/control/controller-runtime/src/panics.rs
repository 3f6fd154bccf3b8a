//! Panic recovery. A panic in a reconcile, a decoder or an event handler affects only its object; a panic anywhere else
//! stops all controllers.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use foundation::task::{self, Task};
use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use crate::{ControlError, HealthRegistry, Key};

/// Turns a panic of `reconcile` into an error. The panic hook has logged its message.
pub(crate) async fn as_error<T>(reconcile: impl Future<Output = Result<T, ControlError>>) -> Result<T, ControlError> {
    AssertUnwindSafe(reconcile)
        .catch_unwind()
        .await
        .unwrap_or(Err(ControlError::Panicked))
}

/// Turns a panic of `decode` into a decoding error.
pub(crate) fn in_decoder<T>(decode: impl FnOnce() -> serde_json::Result<T>) -> serde_json::Result<T> {
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_| Err(serde::de::Error::custom("the decoder panicked")))
}

/// Runs one event handler for one object. Its panic affects no other handler or object, and stays in the status of
/// `informer-cache` for the rest of the term.
pub(crate) fn in_event_handler(health: &HealthRegistry, kind: &str, key: &dyn Display, handler: &mut dyn FnMut()) {
    if catch_unwind(AssertUnwindSafe(handler)).is_err() {
        tracing::error!(kind, %key, "informer event handler panicked; its controller misses this change");
        let what = "an event handler panicked, so a controller missed a change; the log has the details".to_owned();
        let key = Key::new("", &format!("{kind} {key}"));
        health.failed_with("informer-cache", &key, &ControlError::Other { what }, Some(1));
    }
}

/// Returns a critical task whose panic cancels `stop`, which notifies the owner of the controllers.
pub(crate) fn stopping_all(
    stop: &CancellationToken,
    name: &'static str,
    future: impl Future<Output = ()> + Send + 'static,
) -> Task<()> {
    let stop = stop.clone();
    task::critical(name, future).reporting_to(Arc::new(move |_: &'static str| stop.cancel()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panic_outside_a_reconcile_stops_the_controllers() {
        let stop = CancellationToken::new();
        let worker = async {
            let failed = as_error::<()>(async { panic!("in a reconcile") }).await;
            assert!(matches!(failed, Err(ControlError::Panicked)));
        };
        stopping_all(&stop, "worker", worker).spawn().await.unwrap();
        assert!(!stop.is_cancelled());
        let cache = stopping_all(&stop, "cache", async { panic!("in the cache") });
        assert!(cache.spawn().await.unwrap_err().is_panic());
        assert!(stop.is_cancelled());
    }
}

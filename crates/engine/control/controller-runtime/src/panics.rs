//! Panic recovery. A panic in a reconcile fails that reconcile; a panic anywhere else stops all controllers.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use crate::error::ControlError;

/// Turns a panic of `reconcile` into an error. The panic hook has logged its message.
pub(crate) async fn as_error<T>(reconcile: impl Future<Output = Result<T, ControlError>>) -> Result<T, ControlError> {
    AssertUnwindSafe(reconcile)
        .catch_unwind()
        .await
        .unwrap_or(Err(ControlError::Panicked))
}

/// Cancels `stop` if `task` panics, which notifies the owner of the controllers.
pub(crate) async fn stop_all(stop: CancellationToken, task: impl Future<Output = ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        stop.cancel();
    }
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
        stop_all(stop.clone(), worker).await;
        assert!(!stop.is_cancelled());
        stop_all(stop.clone(), async { panic!("in the cache") }).await;
        assert!(stop.is_cancelled());
    }
}

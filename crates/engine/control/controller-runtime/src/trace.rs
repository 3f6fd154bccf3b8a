//! The `reconcile` tracing span.

use tracing::{Instrument as _, Span, field};

use crate::error::ControlError;
use crate::kinds::Key;
use crate::reconciler::Requeue;

/// Opens the span of one reconcile. `key` is `None` for a singleton controller. The caller records `outcome`, and
/// `error` on failure.
pub fn reconcile_span(controller: &'static str, key: Option<&Key>) -> Span {
    tracing::debug_span!(
        target: "engenho::trace",
        "reconcile",
        controller,
        key = key.map(field::display),
        outcome = field::Empty,
        error = field::Empty
    )
}

/// Runs `reconcile` inside its span and records the outcome: `success`, `requeue_after` or `error`.
pub(crate) async fn traced(
    controller: &'static str,
    key: Option<&Key>,
    reconcile: impl Future<Output = Result<Requeue, ControlError>>,
) -> Result<Requeue, ControlError> {
    let span = reconcile_span(controller, key);
    let result = reconcile.instrument(span.clone()).await;
    let outcome = match &result {
        Ok(Requeue::After(_)) => "requeue_after",
        Ok(_) => "success",
        Err(error) => {
            span.record("error", field::display(error));
            "error"
        }
    };
    span.record("outcome", outcome);
    result
}

//! Concurrent API requests in batches, with or without slow start.

use std::future::Future;

use engenho_controller_runtime::ControlError;
use futures_util::future::join_all;

/// Maximum number of concurrent requests.
const CONCURRENCY_MAX: usize = 32;

/// Runs `each` for all items in batches of 1, 2, 4 and so on, like upstream's `slowStartBatch`. Stops after the first
/// batch with an error, because a failure such as an exceeded quota usually affects all items. Returns the number of
/// attempts and the errors.
pub(crate) async fn slow_start<T, F>(items: Vec<T>, each: impl Fn(T) -> F) -> (usize, Vec<ControlError>)
where
    F: Future<Output = Result<(), ControlError>>,
{
    let mut items = items.into_iter();
    let (mut size, mut tried) = (1, 0);
    loop {
        let batch: Vec<F> = items.by_ref().take(size).map(&each).collect();
        if batch.is_empty() {
            return (tried, Vec::new());
        }
        tried += batch.len();
        let errors: Vec<ControlError> = join_all(batch).await.into_iter().filter_map(Result::err).collect();
        if !errors.is_empty() {
            return (tried, errors);
        }
        size = (size * 2).min(CONCURRENCY_MAX);
    }
}

/// Runs `each` for all items regardless of failures, and returns the errors.
pub(crate) async fn all<T, F>(items: Vec<T>, each: impl Fn(T) -> F) -> Vec<ControlError>
where
    F: Future<Output = Result<(), ControlError>>,
{
    let (mut items, mut errors) = (items.into_iter(), Vec::new());
    loop {
        let batch: Vec<F> = items.by_ref().take(CONCURRENCY_MAX).map(&each).collect();
        if batch.is_empty() {
            return errors;
        }
        errors.extend(join_all(batch).await.into_iter().filter_map(Result::err));
    }
}

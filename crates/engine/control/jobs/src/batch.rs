//! Many requests of the same kind, several at a time.

use std::future::Future;

use engenho_controller_runtime::ControlError;
use futures_util::future::join_all;

/// Most requests that are under way together.
const TOGETHER_MAX: usize = 32;

/// Runs `each` for all items, one at first and twice as many each time, and stops after the first batch in which
/// something failed: what fails for one, such as a quota, often does for all. Gives how many were tried.
pub(crate) async fn slowly<T, F>(items: Vec<T>, each: impl Fn(T) -> F) -> (usize, Vec<ControlError>)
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
        size = (size * 2).min(TOGETHER_MAX);
    }
}

/// Runs `each` for all items, whatever fails.
pub(crate) async fn all<T, F>(items: Vec<T>, each: impl Fn(T) -> F) -> Vec<ControlError>
where
    F: Future<Output = Result<(), ControlError>>,
{
    let (mut items, mut errors) = (items.into_iter(), Vec::new());
    loop {
        let batch: Vec<F> = items.by_ref().take(TOGETHER_MAX).map(&each).collect();
        if batch.is_empty() {
            return errors;
        }
        errors.extend(join_all(batch).await.into_iter().filter_map(Result::err));
    }
}

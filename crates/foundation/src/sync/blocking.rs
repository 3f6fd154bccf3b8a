//! Wrappers of `spawn_blocking`. Once it has started, the work runs to completion even if the future is dropped.

use tokio::task::{JoinError, JoinHandle};

/// Runs `work` on the blocking pool and resumes its panic in the caller. Returns `None` if the runtime shut down before
/// the work started.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match spawn(work).await {
        Ok(done) => Some(done),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}

/// Runs fallible `work` on the blocking pool. `interrupted` converts a panic, or a shutdown of the runtime, to an error.
pub async fn try_blocking<T: Send + 'static, E: Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
    interrupted: impl FnOnce(JoinError) -> E,
) -> Result<T, E> {
    spawn(work).await.unwrap_or_else(|error| Err(interrupted(error)))
}

/// Boxes the closure, so that tokio's task code is compiled once for each result type instead of for each call site.
fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail() -> Result<u8, bool> {
        panic!("the work failed")
    }

    #[tokio::test]
    async fn result_is_returned() {
        assert_eq!(run_blocking(|| 1_u8).await, Some(1));
        assert_eq!(try_blocking(|| Ok(2_u8), |error| error.is_panic()).await, Ok(2));
    }

    #[tokio::test]
    #[should_panic(expected = "the work failed")]
    async fn run_blocking_resumes_a_panic() {
        let _ = run_blocking(fail).await;
    }

    #[tokio::test]
    async fn try_blocking_converts_a_panic() {
        assert_eq!(try_blocking(fail, |error| error.is_panic()).await, Err(true));
    }
}

//! Blocking work whose caller goes on without the result if it panics.

use foundation::sync::try_blocking;

/// Runs `work` on the blocking pool. Returns `None` if it panicked, which is logged, or if the process is exiting.
pub(crate) async fn run<T: Send + 'static>(name: &'static str, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match try_blocking(move || Ok(work()), std::convert::identity).await {
        Ok(done) => Some(done),
        Err(error) => {
            if error.is_panic() {
                tracing::error!(task = name, %error, "blocking task panicked");
            }
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_does_not_reach_the_caller() {
        assert_eq!(run("test", || 1_u8).await, Some(1));
        assert_eq!(run::<u8>("test", || panic!("the work failed")).await, None);
    }
}

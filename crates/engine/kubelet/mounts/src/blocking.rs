//! Blocking system calls, off the async worker threads.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::VolumeError;

/// Time after which work that still runs is reported, and the interval of further reports, as upstream has for `fsGroup`.
const FIRST_REPORT: Duration = Duration::from_secs(30);
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// Runs `work` with [`foundation::sync::run_blocking`]. It completes even if the future is dropped.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, VolumeError> {
    let done = foundation::sync::run_blocking(work).await;
    done.unwrap_or(Err(VolumeError::Stopped))
}

/// Awaits `work`, and calls `report` from time to time if it is slow. A call into a share whose server is down cannot be
/// interrupted, and a timeout would leave a thread behind at each retry.
pub(crate) async fn reporting<T>(work: impl Future<Output = T>, report: impl Fn()) -> T {
    let (mut work, mut wait) = (pin!(work), FIRST_REPORT);
    loop {
        if let Ok(done) = timeout(wait, &mut work).await {
            return done;
        }
        report();
        wait = REPORT_EVERY;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_slow_work_is_reported() {
        for (seconds, expected) in [(29, 0), (31, 1), (91, 2)] {
            let reports = Cell::new(0);
            let work = timeout(Duration::from_secs(seconds), std::future::pending::<()>());
            reporting(work, || reports.set(reports.get() + 1)).await.unwrap_err();
            assert_eq!(reports.get(), expected);
        }
    }
}

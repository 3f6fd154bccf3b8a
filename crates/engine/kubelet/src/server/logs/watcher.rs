//! Waits for writes to a container log, with inotify or by polling.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Poll interval in addition to inotify, which misses events on some file systems.
const PERIOD_WATCHED: Duration = Duration::from_secs(1);
/// Poll interval without inotify.
const PERIOD: Duration = Duration::from_millis(200);
/// Size of the buffer for inotify events. Their content is ignored.
const EVENTS_BYTES: usize = 4096;

/// Watches a log directory for changes made after its creation.
pub(super) struct LogWatcher(Option<(AsyncFd<OwnedFd>, OwnedSemaphorePermit)>);

impl LogWatcher {
    /// Watches a directory with inotify if a permit is available, and by polling otherwise.
    pub(crate) fn of(folder: &Path, permits: &Arc<Semaphore>) -> Self {
        let watched = permits.clone().try_acquire_owned().ok().and_then(|permit| {
            let watch = watch(folder);
            if let Err(error) = &watch {
                tracing::debug!(%error, "failed to watch container log with inotify; polling instead");
            }
            Some((watch.ok()?, permit))
        });
        Self(watched)
    }

    /// Returns when the log may have changed.
    pub(crate) async fn next(&self) {
        self.next_within(PERIOD_WATCHED).await;
    }

    /// `period` is the longest wait for an inotify event.
    async fn next_within(&self, period: Duration) {
        let Some((watch, _)) = &self.0 else {
            return tokio::time::sleep(PERIOD).await;
        };
        let told = async {
            // After an inotify error, fall back to the timeout.
            while let Ok(mut ready) = watch.readable().await {
                let mut events = [0; EVENTS_BYTES];
                let mut read = || ready.try_io(|watch| Ok(rustix::io::read(watch, &mut events)?));
                if read().is_ok() {
                    // Drain the remaining events, which add no information.
                    while matches!(read(), Ok(Ok(1..))) {}
                    return;
                }
            }
            std::future::pending().await
        };
        let _ = tokio::time::timeout(period, told).await;
    }
}

fn watch(folder: &Path) -> io::Result<AsyncFd<OwnedFd>> {
    let watch = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    let flags = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
    inotify::add_watch(&watch, folder, flags)?;
    engenho_mounts::awaited(watch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn inotify_reports_a_write_before_the_poll_interval() {
        let dir = tempfile::tempdir().unwrap();
        let permits = Arc::new(Semaphore::new(1));
        let watcher = LogWatcher::of(dir.path(), &permits);
        // The second watcher gets no permit, so it polls.
        let other = LogWatcher::of(dir.path(), &permits);
        assert!(watcher.0.is_some() && other.0.is_none());
        std::fs::write(dir.path().join("a"), "b").unwrap();
        let told = watcher.next_within(Duration::from_secs(3600));
        tokio::time::timeout(Duration::from_secs(60), told).await.unwrap();
        other.next().await;
    }
}

//! Waits until something may have been written to a log.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A log is looked at so often even if the kernel tells nothing, which it doesn't on some file systems.
const PERIOD_WATCHED: Duration = Duration::from_secs(1);
/// And so often when the kernel cannot be asked.
const PERIOD: Duration = Duration::from_millis(200);
/// Events that are read at once; what they say doesn't matter.
const EVENTS_BYTES: usize = 4096;

/// Changes in a folder from the time on when this was made.
pub(super) struct Changes(Option<(AsyncFd<OwnedFd>, OwnedSemaphorePermit)>);

impl Changes {
    /// Asks the kernel to tell of a folder, if there is a place for that.
    pub fn of(folder: &Path, places: &Arc<Semaphore>) -> Self {
        let watched = places.clone().try_acquire_owned().ok().and_then(|place| {
            let watch = watch(folder);
            if let Err(error) = &watch {
                tracing::debug!(%error, "a log is looked at now and then");
            }
            Some((watch.ok()?, place))
        });
        Self(watched)
    }

    /// Returns when there may be something new.
    pub async fn next(&self) {
        let Some((watch, _)) = &self.0 else {
            return tokio::time::sleep(PERIOD).await;
        };
        let told = async {
            // An error of the kernel's queue is no reason to stop looking.
            while let Ok(mut ready) = watch.readable().await {
                let mut events = [0; EVENTS_BYTES];
                let mut read = || ready.try_io(|watch| Ok(rustix::io::read(watch, &mut events)?));
                if read().is_ok() {
                    // The others are about the same.
                    while matches!(read(), Ok(Ok(1..))) {}
                    return;
                }
            }
            std::future::pending().await
        };
        let _ = tokio::time::timeout(PERIOD_WATCHED, told).await;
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
    use std::time::Instant;

    use super::*;

    #[tokio::test]
    async fn changes_are_told_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let places = Arc::new(Semaphore::new(1));
        let changes = Changes::of(dir.path(), &places);
        // The second one has to do without the kernel.
        let other = Changes::of(dir.path(), &places);
        assert!(changes.0.is_some() && other.0.is_none());
        std::fs::write(dir.path().join("a"), "b").unwrap();
        let begun = Instant::now();
        changes.next().await;
        assert!(begun.elapsed() < PERIOD_WATCHED);
        other.next().await;
    }
}

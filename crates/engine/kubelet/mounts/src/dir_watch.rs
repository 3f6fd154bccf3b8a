//! inotify watch on a directory.

use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;

use crate::os::awaited;

const EVENT_BYTES: usize = 4096;

/// Signals when an entry of a directory is created, deleted or renamed.
pub(crate) struct DirWatcher {
    /// `None` if the inotify watch could not be created, for example at the inotify limits.
    events: Option<AsyncFd<OwnedFd>>,
}

impl DirWatcher {
    /// Starts watching. If inotify fails, no change is ever signalled, so callers must also poll.
    pub(crate) fn of(dir: &Path) -> Self {
        let events = watch(dir);
        if let Err(error) = &events {
            tracing::warn!(
                dir = %dir.display(),
                %error,
                "failed to watch directory with inotify; falling back to polling"
            );
        }
        Self { events: events.ok() }
    }

    /// Waits for a change. The caller rescans the directory.
    pub(crate) async fn next(&self) {
        let Some(events) = &self.events else {
            return std::future::pending().await;
        };
        let Ok(mut ready) = events.readable().await else {
            return std::future::pending().await;
        };
        let mut buffer = [MaybeUninit::uninit(); EVENT_BYTES];
        let mut reader = inotify::Reader::new(events.get_ref(), &mut buffer);
        // Drain all events; an empty queue is reported as an error.
        while reader.next().is_ok() {}
        ready.clear_ready();
    }
}

fn watch(dir: &Path) -> std::io::Result<AsyncFd<OwnedFd>> {
    let events = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
    let kinds = inotify::WatchFlags::CREATE
        | inotify::WatchFlags::DELETE
        | inotify::WatchFlags::MOVED_FROM
        | inotify::WatchFlags::MOVED_TO;
    inotify::add_watch(&events, dir, kinds)?;
    awaited(events)
}

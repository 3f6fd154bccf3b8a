//! Changes of a directory, by the kernel's notifications.

use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;

use crate::os::awaited;

const EVENT_BYTES: usize = 4096;

/// Tells when something in a directory came, went or was exchanged.
pub(crate) struct DirChanges {
    /// `None` if the kernel has no notifications left to give.
    events: Option<AsyncFd<OwnedFd>>,
}

impl DirChanges {
    /// Changes from now on. Where the kernel refuses there are none: whoever waits has to look now and then too.
    pub fn of(dir: &Path) -> Self {
        let events = watch(dir);
        if let Err(error) = &events {
            tracing::warn!(dir = %dir.display(), %error, "changes of a directory are seen late");
        }
        Self { events: events.ok() }
    }

    /// Returns after a change; what changed is for the caller to see.
    pub async fn next(&self) {
        let Some(events) = &self.events else {
            return std::future::pending().await;
        };
        let Ok(mut ready) = events.readable().await else {
            return std::future::pending().await;
        };
        let mut buffer = [MaybeUninit::uninit(); EVENT_BYTES];
        let mut reader = inotify::Reader::new(events.get_ref(), &mut buffer);
        // Until there is nothing more, which is an error.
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

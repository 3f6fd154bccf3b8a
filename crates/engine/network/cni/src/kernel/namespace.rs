//! Work in other network namespaces.
//!
//! A thread is in one network namespace, and a socket stays in that of the thread that opened it. So a thread of its own
//! goes in, opens a socket and ends; no thread of the runtime is ever in the wrong place.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::sync::oneshot;

use super::{Kernel, os};
use crate::error::Error;

/// The interfaces in the namespace of the thread that reads it.
const INTERFACES: &str = "/proc/thread-self/net/dev";
/// The network namespace of the thread that reads it.
const OWN: &str = "/proc/thread-self/ns/net";

/// The network namespace of a pod.
pub(crate) struct Namespace {
    path: PathBuf,
    file: File,
}

impl Namespace {
    /// Opens the namespace at `path`, which must not be the calling thread's own.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let refused = |why: String| Error::Namespace {
            path: path.to_owned(),
            why,
        };
        let file = File::open(path).map_err(|error| refused(error.to_string()))?;
        let is = file.metadata().map_err(|error| refused(error.to_string()))?;
        let own = std::fs::metadata(OWN).map_err(Error::file(Path::new(OWN)))?;
        match (is.dev(), is.ino()) == (own.dev(), own.ino()) {
            true => Err(refused("it is that of the machine".to_owned())),
            false => Ok(Self {
                path: path.to_owned(),
                file,
            }),
        }
    }

    /// For messages to the kernel. Valid as long as this is.
    pub fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// A netlink socket in the namespace.
    pub async fn kernel(&self) -> Result<Kernel, Error> {
        let file = self.file.try_clone().map_err(Error::file(&self.path))?;
        let path = self.path.clone();
        let enter = move || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).map_err(|error| {
                Error::Namespace {
                    path,
                    why: format!("it cannot be entered: {error}"),
                }
            })
        };
        elsewhere(enter, Kernel::open).await
    }
}

/// Runs `work` in a new, empty network namespace, which goes with the last socket that was opened there.
pub async fn scratch<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let enter = || os::enter_new_network_namespace().map_err(|e| Error::kernel("a new network namespace", e));
    elsewhere(enter, || Ok(work())).await
}

/// Runs `work` on a thread that `enter` takes somewhere else.
async fn elsewhere<T: Send + 'static>(
    enter: impl FnOnce() -> Result<(), Error> + Send + 'static,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let runtime = tokio::runtime::Handle::current();
    let (done, result) = oneshot::channel();
    let on_thread = move || {
        let _runtime = runtime.enter();
        let _ = done.send(enter().and_then(|()| work()));
    };
    let thread = std::thread::Builder::new().name("netns".to_owned());
    thread.spawn(on_thread).map_err(|e| Error::kernel("a thread", e))?;
    match result.await {
        Ok(result) => result,
        Err(_) => Err(Error::kernel("a thread", io::Error::other("it ended early"))),
    }
}

/// The names of all interfaces in the calling thread's network namespace.
pub(crate) fn interfaces() -> Result<BTreeSet<String>, Error> {
    let table = std::fs::read_to_string(INTERFACES).map_err(Error::file(Path::new(INTERFACES)))?;
    let names = table.lines().filter_map(|line| line.split_once(':'));
    Ok(names.map(|(name, _)| name.trim().to_owned()).collect())
}

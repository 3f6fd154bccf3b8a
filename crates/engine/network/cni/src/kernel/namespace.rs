//! Operations in other network namespaces.
//!
//! A network namespace is a property of a thread, and a socket stays in the namespace in which it was opened. A
//! dedicated thread therefore enters the namespace, opens a socket and exits, and no runtime thread ever changes its
//! namespace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foundation::task::Thread;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::sync::oneshot;

use super::{Kernel, os};
use crate::error::Error;

/// Lists the interfaces in the reading thread's network namespace.
const INTERFACES: &str = "/proc/thread-self/net/dev";
/// The reading thread's network namespace.
const OWN: &str = "/proc/thread-self/ns/net";

/// The network namespace of a pod.
pub(crate) struct Namespace {
    path: PathBuf,
    file: File,
}

impl Namespace {
    /// Opens the namespace at `path`, which must not be the calling thread's own.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let refused = |why: String| Error::Namespace {
            path: path.to_owned(),
            why,
        };
        let file = File::open(path).map_err(|error| refused(error.to_string()))?;
        let is = file.metadata().map_err(|error| refused(error.to_string()))?;
        let own = std::fs::metadata(OWN).map_err(Error::file(Path::new(OWN)))?;
        match (is.dev(), is.ino()) == (own.dev(), own.ino()) {
            true => Err(refused("it is the host's network namespace".to_owned())),
            false => Ok(Self {
                path: path.to_owned(),
                file,
            }),
        }
    }

    /// Returns the file descriptor for netlink messages. It is valid while `self` lives.
    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Opens a netlink socket in the namespace.
    pub(crate) async fn kernel(&self) -> Result<Kernel, Error> {
        let file = self.file.try_clone().map_err(Error::file(&self.path))?;
        let path = self.path.clone();
        let enter = move || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).map_err(|error| {
                Error::Namespace {
                    path,
                    why: format!("setns failed: {error}"),
                }
            })
        };
        on_namespace_thread(enter, Kernel::open).await
    }
}

/// Runs `work` in a new, empty network namespace, which is destroyed when its last socket is closed.
pub async fn scratch<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let enter = || os::enter_new_network_namespace().map_err(|e| Error::kernel("create a network namespace", e));
    on_namespace_thread(enter, || Ok(work())).await
}

/// Runs `work` on a dedicated thread, after `enter` has switched that thread's namespace.
async fn on_namespace_thread<T: Send + 'static>(
    enter: impl FnOnce() -> Result<(), Error> + Send + 'static,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let runtime = tokio::runtime::Handle::current();
    let (done, result) = oneshot::channel();
    let on_thread = move || {
        let _runtime = runtime.enter();
        let _ = done.send(enter().and_then(|()| work()));
    };
    Thread::isolated("netns")
        .spawn(on_thread)
        .map_err(|e| Error::kernel("spawn a thread", e))?;
    match result.await {
        Ok(result) => result,
        Err(_) => Err(Error::kernel(
            "run in a network namespace",
            io::Error::other("the thread exited early"),
        )),
    }
}

/// Returns the names of all interfaces in the calling thread's network namespace.
pub(crate) fn interfaces() -> Result<BTreeSet<String>, Error> {
    let table = std::fs::read_to_string(INTERFACES).map_err(Error::file(Path::new(INTERFACES)))?;
    let names = table.lines().filter_map(|line| line.split_once(':'));
    Ok(names.map(|(name, _)| name.trim().to_owned()).collect())
}

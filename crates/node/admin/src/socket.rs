//! Path of the admin socket, with a workaround for the length limit of Unix socket addresses.
//!
//! An address holds 107 bytes of path. The socket is always `DATA_DIR/engenho.sock`. If that is too long, client and
//! server open the directory and address the socket through `/proc/self/fd/N`, so no fallback location is needed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The socket's name in the data directory.
pub const SOCKET_NAME: &str = "engenho.sock";

/// Maximum length of the path in a `sockaddr_un`, without the final NUL.
const PATH_BYTES_MAX: usize = 107;

/// A path that fits into a Unix socket address. It is valid until this value is dropped.
pub struct ShortPath {
    path: PathBuf,
    _directory: Option<File>,
}

impl ShortPath {
    /// Returns `directory/name`, or a shorter path to the same file.
    pub fn new(directory: &Path, name: &str) -> io::Result<Self> {
        let path = directory.join(name);
        if path.as_os_str().len() <= PATH_BYTES_MAX {
            return Ok(Self { path, _directory: None });
        }
        let flags = rustix::fs::OFlags::PATH | rustix::fs::OFlags::DIRECTORY | rustix::fs::OFlags::CLOEXEC;
        let directory = File::options()
            .read(true)
            .custom_flags(flags.bits() as i32)
            .open(directory)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
        Ok(Self {
            path,
            _directory: Some(directory),
        })
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns true if a process is listening on the admin socket in `data_dir`.
pub fn is_answered(data_dir: &Path) -> bool {
    let connect = || std::os::unix::net::UnixStream::connect(ShortPath::new(data_dir, SOCKET_NAME)?.path());
    connect().is_ok()
}

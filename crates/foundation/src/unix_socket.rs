//! Private Unix sockets at paths of any length.
//!
//! An address holds 107 bytes of path. For a longer one, client and server open the directory and address the socket
//! through `/proc/self/fd/N`, so no fallback location is needed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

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

/// Binds the Unix socket `name` and returns it with its inode. It is bound under a temporary name and renamed, so that
/// it appears with its final mode and atomically replaces a stale socket.
pub async fn bind(directory: &Path, name: &str) -> io::Result<(UnixListener, u64)> {
    let place = ShortPath::new(directory, name)?;
    if UnixStream::connect(place.path()).await.is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    let name = format!(".{name}.{}", std::process::id());
    let temporary = ShortPath::new(directory, &name)?;
    match std::fs::remove_file(temporary.path()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(temporary.path())?;
    let placed = std::fs::set_permissions(temporary.path(), std::fs::Permissions::from_mode(0o600))
        .and_then(|()| std::fs::symlink_metadata(temporary.path()))
        .and_then(|metadata| std::fs::rename(temporary.path(), place.path()).map(|()| metadata.ino()));
    match placed {
        Ok(inode) => Ok((listener, inode)),
        Err(error) => {
            let _ = std::fs::remove_file(temporary.path());
            Err(error)
        }
    }
}

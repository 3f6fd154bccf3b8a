//! The Unix socket through which a member controls a helper process.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Maximum size of the response to a [`ControlSocket::call`].
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Returns whether the error of a request means that no helper is running.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

/// The location of a helper's socket. The directory's path may be longer than a socket address.
#[derive(Clone, Debug)]
pub struct ControlSocket {
    dir: PathBuf,
    name: &'static str,
}

impl ControlSocket {
    /// Names the socket `name` in `dir`. Neither needs to exist.
    pub fn new(dir: &Path, name: &'static str) -> Self {
        let dir = dir.to_owned();
        Self { dir, name }
    }

    /// Returns the path of the socket's file.
    pub fn path(&self) -> PathBuf {
        self.dir.join(self.name)
    }

    /// Creates the directory with mode 0700, because any process that can reach the socket controls the helper.
    pub fn create_directory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)
    }

    /// Binds a stream socket in place of any earlier one.
    pub fn bind(&self) -> io::Result<UnixListener> {
        self.remove()?;
        let (_dir, address) = self.address()?;
        UnixListener::bind(address)
    }

    /// Binds a datagram socket in place of any earlier one.
    pub fn bind_datagram(&self) -> io::Result<UnixDatagram> {
        self.remove()?;
        let (_dir, address) = self.address()?;
        UnixDatagram::bind(address)
    }

    /// Opens a blocking connection on which each read and write takes at most `timeout`.
    pub fn connect(&self, timeout: Duration) -> io::Result<UnixStream> {
        let (_dir, address) = self.address()?;
        let stream = UnixStream::connect(address)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(stream)
    }

    /// Sends a datagram without blocking. Returns false if no helper is running.
    pub fn send(&self, message: &[u8]) -> io::Result<bool> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        match self
            .address()
            .and_then(|(_dir, address)| socket.send_to(message, address))
        {
            Err(error) if is_absent(&error) => Ok(false),
            sent => sent.map(|_| true),
        }
    }

    /// Sends `request` and EOF on a new connection, and returns all that the helper writes until it closes its end.
    pub async fn call(&self, request: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
        let exchange = async {
            let (_dir, address) = self.address()?;
            let mut stream = tokio::net::UnixStream::connect(address).await?;
            stream.write_all(request).await?;
            stream.shutdown().await?;
            let mut response = Vec::new();
            stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
            Ok::<_, io::Error>(response)
        };
        tokio::time::timeout(timeout, exchange).await?
    }

    /// Sends the `request` at which the helper exits, if there is one, and waits until it closes the connection. Fails
    /// only after `timeout`, because an exit can also reset the connection.
    pub async fn stop(&self, request: &[u8], timeout: Duration) -> io::Result<()> {
        match self.call(request, timeout).await {
            Err(error) if error.kind() == ErrorKind::TimedOut => Err(error),
            _ => Ok(()),
        }
    }

    /// Kills the process that bound this socket. That is the helper only if it did not get the socket from a member.
    pub async fn kill_listener(&self) -> io::Result<()> {
        let (_dir, address) = self.address()?;
        let listener = tokio::net::UnixStream::connect(address).await?.peer_cred()?;
        match listener.pid().and_then(Pid::from_raw) {
            Some(pid) if pid != getpid() => Ok(kill_process(pid, Signal::KILL)?),
            _ => Err(io::Error::other("the socket belongs to no other process")),
        }
    }

    /// Moves this socket to the name of `current`, whose clients then reach this socket's helper.
    pub fn replace(&self, current: &Self) -> io::Result<()> {
        fs::rename(self.path(), current.path())
    }

    /// Removes the socket's file, if there is one.
    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns a path that fits into a socket address. It is valid while the returned directory is open.
    fn address(&self) -> io::Result<(File, String)> {
        let dir = File::open(&self.dir)?;
        let address = format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), self.name);
        Ok((dir, address))
    }
}

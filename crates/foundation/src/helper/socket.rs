//! The Unix socket through which a member controls a helper process.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Process;

/// Maximum size of the response to a [`ControlSocket::call`].
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Returns whether the error of a request means that no helper is running.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
}

/// Returns whether a request timed out, or found the helper's backlog or queue full. The helper is slow or hung.
pub fn is_unanswered(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock)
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

    /// Opens a blocking connection on which each read and write takes at most `timeout`. Fails if the backlog is full.
    pub fn connect(&self, timeout: Duration) -> io::Result<UnixStream> {
        let stream = self.connect_nonblocking()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(stream)
    }

    /// Opens a non-blocking connection. Fails with `WouldBlock` if the backlog is full.
    pub(super) fn connect_nonblocking(&self) -> io::Result<UnixStream> {
        let (_dir, address) = self.address()?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
        socket.connect(&SockAddr::unix(address)?)?;
        Ok(socket.into())
    }

    /// Sends a datagram without blocking. Returns false if no helper is running.
    pub fn send(&self, message: &[u8]) -> io::Result<bool> {
        match self.send_datagram(message) {
            Err(error) if is_absent(&error) => Ok(false),
            sent => sent.map(|_| true),
        }
    }

    /// Sends a datagram without blocking, and returns the socket that sent it.
    pub(super) fn send_datagram(&self, message: &[u8]) -> io::Result<UnixDatagram> {
        let (_dir, address) = self.address()?;
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to(message, address)?;
        Ok(sender)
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
    /// only if the request [is unanswered](is_unanswered), because an exit can also reset the connection.
    pub async fn stop(&self, request: &[u8], timeout: Duration) -> io::Result<()> {
        match self.call(request, timeout).await {
            Err(error) if is_unanswered(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes the pid file of the helper that serves this socket. [`Process::find`] needs it where sock_diag or the
    /// helper's open files are out of reach. A missing or partial file matches no process, so failures are ignored.
    pub fn record(&self, pid: u32) {
        if let Some(identity) = Process::open(pid).and_then(|process| process.identity(self)) {
            let _ = fs::write(self.pid_file(), identity);
        }
    }

    pub(super) fn pid_file(&self) -> PathBuf {
        self.dir.join(format!("{}.pid", self.name))
    }

    /// Moves this socket to the name of `current`, whose clients then reach this socket's helper.
    pub fn replace(&self, current: &Self) -> io::Result<()> {
        let _ = fs::rename(self.pid_file(), current.pid_file());
        fs::rename(self.path(), current.path())
    }

    /// Removes the socket's file and its pid file, if they exist.
    pub fn remove(&self) -> io::Result<()> {
        let _ = fs::remove_file(self.pid_file());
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

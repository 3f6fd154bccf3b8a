//! Shim client: starts shims through the zygote and sends them requests.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::mounts;
use crate::os;
use crate::protocol::{MESSAGE_BYTES_MAX, Request, Response, SOCKET, ZYGOTE, line, take_line};

/// Timeout for starting a shim.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The executable that shims run, and the zygote started from it.
pub(crate) struct Executable {
    path: PathBuf,
    /// The executable on a read-only mount. A container can reach the executable of a process that enters it, and must
    /// not be able to overwrite it.
    protected: Option<OwnedFd>,
    /// The zygote process that shims are forked from.
    zygote: tokio::sync::Mutex<Option<Child>>,
}

impl Executable {
    pub(crate) fn new(path: PathBuf) -> Executable {
        let protected = mounts::protected(&path);
        if let Err(error) = &protected {
            tracing::warn!(
                path = %path.display(),
                %error,
                "failed to mount the executable read-only; shims will run the writable file"
            );
        }
        Executable {
            path,
            protected: protected.ok(),
            zygote: Default::default(),
        }
    }

    /// Starts a pod's shim. `dir` is the directory for its socket, and `groups` are the `cgroup.procs` files that it
    /// adds itself to.
    pub(crate) async fn start(&self, dir: &Path, groups: &[PathBuf]) -> io::Result<()> {
        let mut kept = self.zygote.lock().await;
        // Taken out for the duration of the request, so that a zygote abandoned mid-request is never reused.
        let mut zygote = match kept.take_if(|zygote| matches!(zygote.try_wait(), Ok(None))) {
            Some(zygote) => zygote,
            None => self.spawn()?,
        };
        let (Some(questions), Some(answers)) = (&mut zygote.stdin, &mut zygote.stdout) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let mut answer = String::new();
        timeout(START_TIMEOUT, async {
            questions.write_all(&line(&(dir, groups))).await?;
            BufReader::new(answers).read_line(&mut answer).await
        })
        .await??;
        let started: Result<(), String> =
            serde_json::from_str(&answer).map_err(|_| io::Error::other("shim exited before reporting readiness"))?;
        *kept = Some(zygote);
        started.map_err(io::Error::other)
    }

    /// Ends the zygote, to free its memory. The next start of a shim replaces it.
    pub(crate) async fn end_zygote(&self) {
        if let Some(mut zygote) = self.zygote.lock().await.take() {
            let _ = zygote.kill().await;
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let path = match &self.protected {
            Some(file) => format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            None => self.path.clone(),
        };
        // Shims outlive this process, so they must not inherit its environment.
        Command::new(path)
            .arg0("engenho")
            .args(["shim", ZYGOTE])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
    }
}

/// A connection to a shim, for one request and its responses.
pub(crate) struct Connection {
    stream: UnixStream,
    received: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl Connection {
    /// Connects to the shim whose socket is in `dir`.
    pub(crate) async fn open(dir: &Path) -> io::Result<Connection> {
        // Connect through the directory's descriptor, because the full path may not fit in `sun_path`.
        let dir = std::fs::File::open(dir)?;
        let path = format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd());
        Ok(Connection {
            stream: UnixStream::connect(path).await?,
            received: Vec::new(),
            descriptors: Vec::new(),
        })
    }

    /// Connects and sends a request.
    pub(crate) async fn request(
        dir: &Path,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<Connection> {
        let connection = Connection::open(dir).await?;
        connection.send(request, descriptors).await?;
        Ok(connection)
    }

    /// Sends a request with file descriptors.
    pub(crate) async fn send(&self, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let line = line(request);
        if line.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "shim request is too large"));
        }
        let mut sent = 0;
        while sent < line.len() {
            // The descriptors are sent with the first bytes.
            let descriptors = if sent == 0 { descriptors } else { &[] };
            let send = || os::send(self.stream.as_fd(), &line[sent..], descriptors);
            sent += self.stream.async_io(Interest::WRITABLE, send).await?;
        }
        Ok(())
    }

    /// Returns the next response, or `None` once the shim has closed the connection. Cancel-safe.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Response>> {
        loop {
            if let Some(line) = take_line(&mut self.received) {
                match serde_json::from_slice(&line) {
                    Ok(answer) => return Ok(Some(answer)),
                    // Skip unknown responses from a newer shim.
                    Err(_) => continue,
                }
            }
            if self.received.len() > MESSAGE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "shim response is too large"));
            }
            let mut buffer = [0; 4096];
            let (stream, descriptors) = (&self.stream, &mut self.descriptors);
            let receive = || os::receive(stream.as_fd(), &mut buffer, descriptors);
            match stream.async_io(Interest::READABLE, receive).await? {
                0 => return Ok(None),
                length => self.received.extend_from_slice(&buffer[..length]),
            }
        }
    }

    /// Like [`next`](Connection::next), but a closed connection is an error.
    pub(crate) async fn answer(&mut self) -> io::Result<Response> {
        let gone = || io::Error::new(io::ErrorKind::UnexpectedEof, "pod shim exited");
        self.next().await?.ok_or_else(gone)
    }

    /// Takes the file descriptor that came with the last response.
    pub(crate) fn descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptors.pop()
    }
}

//! Starts shims and talks to them.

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
use crate::protocol::{Answer, MESSAGE_BYTES_MAX, Request, SOCKET, ZYGOTE, line, take_line};

/// How long a shim may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The executable that shims run.
pub(crate) struct Executable {
    path: PathBuf,
    /// The same file where it cannot be changed: containers see the file of a process that enters them, and must not be
    /// able to write to it.
    protected: Option<OwnedFd>,
    /// The process that shims are forked from.
    zygote: tokio::sync::Mutex<Option<Child>>,
}

impl Executable {
    pub(crate) fn new(path: PathBuf) -> Executable {
        let protected = mounts::protected(&path);
        if let Err(error) = &protected {
            tracing::warn!(path = %path.display(), %error, "shims run the executable itself, not a read-only copy");
        }
        Executable {
            path,
            protected: protected.ok(),
            zygote: Default::default(),
        }
    }

    /// Starts the shim of a pod. `dir` is the directory for its socket, `groups` are files of control groups that it
    /// adds itself to.
    pub(crate) async fn start(&self, dir: &Path, groups: &[PathBuf]) -> io::Result<()> {
        let mut kept = self.zygote.lock().await;
        // Taken out meanwhile: one that was left in the middle of a question is not asked another.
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
            serde_json::from_str(&answer).map_err(|_| io::Error::other("the shim ended before it answered"))?;
        *kept = Some(zygote);
        started.map_err(io::Error::other)
    }

    fn spawn(&self) -> io::Result<Child> {
        let path = match &self.protected {
            Some(file) => format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            None => self.path.clone(),
        };
        // Shims outlive whoever starts them, so they take nothing along.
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

/// A connection to a shim, for one request and its answers.
pub(crate) struct Connection {
    stream: UnixStream,
    received: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl Connection {
    /// Connects to the shim whose socket is in `dir`.
    pub(crate) async fn open(dir: &Path) -> io::Result<Connection> {
        // By way of the open directory, as the whole path might be longer than an address may be.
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

    /// Sends a request, with descriptors.
    pub(crate) async fn send(&self, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let line = line(request);
        if line.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the request is too long"));
        }
        let mut sent = 0;
        while sent < line.len() {
            // Descriptors go with the first bytes.
            let descriptors = if sent == 0 { descriptors } else { &[] };
            let send = || os::send(self.stream.as_fd(), &line[sent..], descriptors);
            sent += self.stream.async_io(Interest::WRITABLE, send).await?;
        }
        Ok(())
    }

    /// The next answer; `None` when the shim has closed the connection. Nothing is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Answer>> {
        loop {
            if let Some(line) = take_line(&mut self.received) {
                match serde_json::from_slice(&line) {
                    Ok(answer) => return Ok(Some(answer)),
                    // From a shim of a later release: whatever it is, it isn't for us.
                    Err(_) => continue,
                }
            }
            if self.received.len() > MESSAGE_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the shim sends too long an answer",
                ));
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

    /// Like [`next`](Connection::next), if there has to be an answer.
    pub(crate) async fn answer(&mut self) -> io::Result<Answer> {
        let gone = || io::Error::new(io::ErrorKind::UnexpectedEof, "the shim of the pod has ended");
        self.next().await?.ok_or_else(gone)
    }

    /// The descriptor that came with the last answer.
    pub(crate) fn descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptors.pop()
    }
}

//! Names while the daemon is away. Pods outlive it, and have no other name server.
//!
//! The stand-in is a process that waits for the end of its standard input, whose other side the daemon holds. From then
//! on it answers with what the daemon wrote down last. It ends when somebody connects to its socket: the next daemon,
//! or a reset.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};

use crate::{Dns, DnsError, DnsOptions};

const SOCKET: &str = "stand-in.sock";
/// How long a stand-in may take to go.
const DISMISSAL: Duration = Duration::from_secs(5);
/// The sockets of a daemon that ends may be open a little longer than its pipe.
const PAUSE: Duration = Duration::from_millis(20);
const ATTEMPTS_MAX: u32 = 500;

/// A stand-in that waits. It takes over when this is dropped, however that comes about.
pub struct StandIn {
    _process: Child,
}

impl StandIn {
    /// The [`DnsOptions::memory`] of a name server whose stand-in has its files in `dir`.
    pub fn memory(dir: &Path) -> PathBuf {
        dir.join("names.json")
    }

    /// Starts `command`, which has to call [`StandIn::run`] with the same `dir`.
    pub fn spawn(mut command: Command, dir: &Path) -> io::Result<Self> {
        // Whoever reaches the socket can end it.
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // A group of its own: Ctrl-C is for the daemon.
        command.env_clear().current_dir("/").process_group(0);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self {
            _process: command.spawn()?,
        })
    }

    /// Ends the stand-in of `dir`, if there is one. Its addresses are free afterwards.
    pub async fn dismiss(dir: &Path) -> io::Result<()> {
        let Ok(mut socket) = UnixStream::connect(dir.join(SOCKET)).await else {
            return Ok(());
        };
        // The connection ends with the process, in one way or another.
        let _ = tokio::time::timeout(DISMISSAL, socket.read(&mut [0])).await?;
        Ok(())
    }

    /// Is the stand-in, until it is dismissed.
    pub async fn run(dir: &Path, options: DnsOptions) -> io::Result<()> {
        let _ = std::fs::remove_file(dir.join(SOCKET));
        let listener = UnixListener::bind(dir.join(SOCKET))?;
        let mut daemon = pipe::Receiver::from_owned_fd(std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?)?;
        let taking_over = async {
            tokio::io::copy(&mut daemon, &mut tokio::io::sink()).await?;
            take_over(&options).await.map_err(io::Error::other)
        };
        let dns = tokio::select! {
            dismissed = listener.accept() => return dismissed.map(drop),
            dns = taking_over => dns?,
        };
        let dismissed = listener.accept().await;
        options.stop.cancel();
        dns.stopped().await;
        dismissed.map(drop)
    }
}

async fn take_over(options: &DnsOptions) -> Result<Dns, DnsError> {
    for _ in 1..ATTEMPTS_MAX {
        match Dns::start(options.clone()).await {
            Err(DnsError::Listen { .. }) => tokio::time::sleep(PAUSE).await,
            started => return started,
        }
    }
    Dns::start(options.clone()).await
}

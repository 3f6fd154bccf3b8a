//! Stand-in DNS server for the time when the daemon is down. Pods outlive the daemon and have no other name server.
//!
//! The stand-in is a process that waits for EOF on its stdin, a pipe that the daemon holds open. It then serves the
//! daemon's last zone snapshot. It exits when the next daemon, or a reset, connects to its socket.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};

use crate::{Dns, DnsError, DnsOptions};

const SOCKET: &str = "stand-in.sock";
/// Time allowed for a stand-in to exit.
const DISMISSAL: Duration = Duration::from_secs(5);
/// Delay between bind attempts. An exiting daemon's sockets may stay open slightly longer than its pipe.
const PAUSE: Duration = Duration::from_millis(20);
const ATTEMPTS_MAX: u32 = 500;

/// Handle of a waiting stand-in process. The process takes over when this is dropped, or when the daemon dies.
pub struct StandIn {
    _process: Child,
}

impl StandIn {
    /// Returns the [`DnsOptions::memory`] path for a server whose stand-in keeps its files in `dir`.
    pub fn memory(dir: &Path) -> PathBuf {
        dir.join("names.json")
    }

    /// Spawns `command`, which must call [`StandIn::run`] with the same `dir`.
    pub fn spawn(mut command: Command, dir: &Path) -> io::Result<Self> {
        // Mode 0700, because any process that can connect to the socket can stop the stand-in.
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        // Use a separate process group, so that Ctrl-C reaches only the daemon.
        command.env_clear().current_dir("/").process_group(0);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self {
            _process: command.spawn()?,
        })
    }

    /// Stops the stand-in of `dir`, if there is one. Its listen addresses are free afterwards.
    pub fn dismiss(dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let Ok(mut socket) = UnixStream::connect(dir.join(SOCKET)).await else {
                return Ok(());
            };
            // The connection ends, with EOF or an error, when the process exits.
            let _ = tokio::time::timeout(DISMISSAL, socket.read(&mut [0])).await?;
            Ok(())
        })
    }

    /// Runs the stand-in until it is dismissed.
    pub fn run(dir: &Path, options: DnsOptions) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let _ = std::fs::remove_file(dir.join(SOCKET));
            let listener = UnixListener::bind(dir.join(SOCKET))?;
            let mut daemon =
                pipe::Receiver::from_owned_fd(std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?)?;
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
        })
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

//! Stand-in DNS server for the time when the daemon is down. Pods outlive the daemon and have no other name server.
//!
//! The stand-in is a process that waits for EOF on its stdin, a pipe that the daemon holds open. It then serves the
//! daemon's last zone snapshot. It exits when the next daemon, or a reset, connects to its socket.

use std::io::{self, PipeWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::helper::{self, ControlSocket, Helper};
use futures_util::future::BoxFuture;
use tokio::io::Interest;
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::process::Command;

use crate::{Dns, DnsError, DnsOptions};

const SOCKET: &str = "stand-in.sock";
/// Time allowed for a stand-in to exit.
const DISMISSAL: Duration = Duration::from_secs(5);
/// Delay between bind attempts. An exiting daemon's sockets may stay open slightly longer than its pipe.
const PAUSE: Duration = Duration::from_millis(20);
const ATTEMPTS_MAX: u32 = 500;

/// Handle of a waiting stand-in process. The process takes over when this is dropped, or when the daemon dies.
pub struct StandIn {
    /// The other end is the stdin of the process.
    pipe: PipeWriter,
}

impl StandIn {
    /// The stand-in's subcommand and process name.
    pub const HELPER: Helper = Helper {
        subcommand: "dns-stand-in",
        process_name: c"engenho-dns",
        reaper_name: "dns-reaper",
    };

    /// Returns the [`DnsOptions::memory`] path for a server whose stand-in keeps its files in `dir`.
    pub fn memory(dir: &Path) -> PathBuf {
        dir.join("names.json")
    }

    /// Spawns `command`, which must call [`StandIn::run`] with the same `dir`.
    pub fn spawn(command: Command, dir: &Path) -> io::Result<Self> {
        ControlSocket::new(dir, SOCKET).create_directory()?;
        let (reader, writer) = io::pipe()?;
        Self::HELPER.spawn(command.into_std(), reader)?;
        Ok(Self { pipe: writer })
    }

    /// Completes when the process has exited.
    pub async fn exited(&self) -> io::Result<()> {
        // A pipe without a reader reports an error to its writer.
        let pipe = pipe::Sender::from_owned_fd(self.pipe.try_clone()?.into())?;
        pipe.ready(Interest::ERROR).await.map(drop)
    }

    /// Stops the stand-in of `dir`, if there is one, and kills it if it does not answer. Its listen addresses are free
    /// afterwards.
    pub fn dismiss(dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let socket = ControlSocket::new(dir, SOCKET);
            // The connection itself is the request.
            if socket.stop(&[], DISMISSAL).await.is_ok() {
                return Ok(());
            }
            let killed = socket.kill_listener().await;
            tracing::warn!(?killed, "the DNS stand-in process does not answer; killing it");
            socket.stop(&[], DISMISSAL).await
        })
    }

    /// Runs the stand-in until it is dismissed.
    pub fn run(dir: &Path, options: DnsOptions) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let listener = ControlSocket::new(dir, SOCKET).bind()?;
            listener.set_nonblocking(true)?;
            let listener = UnixListener::from_std(listener)?;
            let mut daemon = pipe::Receiver::from_owned_fd(helper::stdin()?)?;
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

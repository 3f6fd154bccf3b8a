//! Stand-in DNS server for the time when the daemon is down. Pods outlive the daemon and have no other name server.
//!
//! The stand-in is a process that waits for EOF on its stdin, a pipe that the daemon holds open. It then serves the
//! daemon's last zone snapshot. It exits when the next daemon, or a reset, connects to its socket.

use std::io::{self, PipeWriter};
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::helper::{self, ControlSocket, Helper, Verdict, Watchdog};
use futures_util::future::BoxFuture;
use tokio::io::Interest;
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::process::Command;

use crate::{Dns, DnsError, DnsSetup};

const SOCKET: &str = "stand-in.sock";
/// Time allowed for a stand-in to exit.
const DISMISSAL: Duration = Duration::from_secs(5);
/// Interval between liveness probes of a waiting stand-in.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Delay between bind attempts. An exiting daemon's sockets may stay open slightly longer than its pipe.
const PAUSE: Duration = Duration::from_millis(20);
const ATTEMPTS_MAX: u32 = 500;

/// Handle of a waiting stand-in process. The process takes over when this is dropped, or when the daemon dies.
pub struct StandIn {
    /// The other end is the stdin of the process.
    pipe: PipeWriter,
    socket: ControlSocket,
}

impl StandIn {
    /// The stand-in's subcommand and process name.
    pub const HELPER: Helper = Helper {
        subcommand: "dns-stand-in",
        process_name: c"engenho-dns",
        reaper_name: "dns-reaper",
    };

    /// Returns the [`DnsSetup::memory`] path for a server whose stand-in keeps its files in `dir`.
    pub fn memory(dir: &Path) -> PathBuf {
        dir.join("names.json")
    }

    /// Spawns `command`, which must call [`StandIn::run`] with the same `dir`.
    pub fn spawn(command: Command, dir: &Path) -> io::Result<Self> {
        let socket = ControlSocket::new(dir, SOCKET);
        socket.create_directory()?;
        let (reader, writer) = io::pipe()?;
        Self::HELPER.spawn(command.into_std(), reader)?;
        Ok(Self { pipe: writer, socket })
    }

    /// Completes when the process has exited. Kills it if it hangs.
    pub async fn exited(&self) -> io::Result<()> {
        // A pipe without a reader reports an error to its writer.
        let pipe = pipe::Sender::from_owned_fd(self.pipe.try_clone()?.into())?;
        // A probe through the socket would dismiss the stand-in.
        let mut watchdog = Watchdog::new(Self::HELPER, &self.socket).through_pipe(self.pipe.try_clone()?);
        let probing = async {
            loop {
                foundation::tick::next(PROBE_INTERVAL).await;
                match watchdog.kill_if_hung().await {
                    Ok(Verdict::Killed) => break,
                    Ok(Verdict::NotHung) => {}
                    Err(error) => tracing::warn!(%error, "failed to probe the DNS stand-in process"),
                }
            }
        };
        tokio::select! {
            closed = pipe.ready(Interest::ERROR) => closed.map(drop),
            () = probing => Ok(()),
        }
    }

    /// Stops the stand-in of `dir`, if there is one, and kills it if it does not answer. Its listen addresses are free
    /// afterwards.
    pub fn dismiss(dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let socket = ControlSocket::new(dir, SOCKET);
            // The connection itself is the request.
            Watchdog::new(Self::HELPER, &socket).stop(&[], DISMISSAL).await
        })
    }

    /// Runs the stand-in until it is dismissed.
    pub fn run(dir: &Path, options: DnsSetup) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let socket = ControlSocket::new(dir, SOCKET);
            let listener = socket.bind()?;
            socket.record(std::process::id());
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

async fn take_over(options: &DnsSetup) -> Result<Dns, DnsError> {
    for _ in 1..ATTEMPTS_MAX {
        match Dns::start(options.clone()).await {
            Err(DnsError::Listen { .. }) => tokio::time::sleep(PAUSE).await,
            started => return started,
        }
    }
    Dns::start(options.clone()).await
}

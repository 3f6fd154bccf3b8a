//! The userspace WireGuard helper process, and its client. It is a separate process so that pod traffic survives a
//! restart of the daemon.
//!
//! The daemon binds a Unix socket in its private state directory, and passes it to the helper as standard input. Each
//! connection carries one JSON request and its response. The helper exits at [`Request::Stop`], or when its TUN device
//! is deleted.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use foundation::helper::{self, ControlSocket, Helper, Starts, Watchdog, binary};
use serde::{Deserialize, Serialize};

use super::plan::{Device, ObservedPeer, Update};
use super::userspace::Userspace;
use super::{Key, os};
use crate::error::Error;

/// The hidden subcommand that must call [`wireguard_main`].
pub const WIREGUARD_HELPER: &str = "wireguard-helper";
const HELPER: Helper = Helper {
    subcommand: WIREGUARD_HELPER,
    process_name: c"engenho-wg",
    reaper_name: "wg-reaper",
};
/// Interval of the protocol's timers.
const TICK: Duration = Duration::from_millis(250);
/// Time that the daemon waits for a response.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// Time for the daemon to read a response that exceeds the socket's buffer. No packets are forwarded meanwhile.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(2);
/// Number of times that the daemon asks a helper to stop, and the pause between them.
const STOP_ATTEMPTS: u32 = 50;
const STOP_PAUSE: Duration = Duration::from_millis(100);
/// Maximum size of a request, in bytes.
const MESSAGE_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
enum Request {
    Read,
    Write {
        private_key: Key,
        port: u16,
        update: Update,
    },
    /// Its encoding must never change: a daemon sends it to the helper of another release.
    Stop,
}

#[derive(Serialize, Deserialize)]
struct Response {
    /// The helper's [`binary`].
    binary: (u64, u64),
    device: Result<Device, String>,
}

/// The daemon's client of the helper process.
pub(super) struct HelperClient {
    socket: ControlSocket,
    program: PathBuf,
    starts: Starts,
}

impl HelperClient {
    pub(crate) fn new(dir: &Path, program: PathBuf) -> Self {
        let socket = ControlSocket::new(dir, "wireguard.sock");
        let starts = Starts::new(HELPER);
        Self {
            socket,
            program,
            starts,
        }
    }

    /// Returns the state of the device. Starts a helper if there is none, and replaces one that hangs or runs another
    /// binary. An outdated helper's peers are returned too, because only it has the endpoints of members behind NAT.
    pub(crate) async fn read(&self) -> Result<(Device, Vec<ObservedPeer>), Error> {
        let mut answer = self.ask(&Request::Read).await;
        // A live helper can hang up too, as that of 0.4.0 does on a daemon that is slow with its request.
        if answer.as_ref().is_err_and(|error| !helper::is_absent(error)) {
            Watchdog::new(HELPER, &self.socket)
                .kill_if_hung()
                .await
                .map_err(failed)?;
            answer = self.ask(&Request::Read).await;
        }
        let former = match answer {
            Ok(response) if response.binary == binary() => {
                self.starts.answered();
                return Ok((response.device.map_err(refused)?, Vec::new()));
            }
            Ok(response) => response.device.unwrap_or_default().peers,
            Err(error) if helper::is_unanswered(&error) => return Err(failed(error)),
            Err(_) => Vec::new(),
        };
        self.starts.permit().map_err(failed)?;
        self.stop().await?;
        self.spawn()?;
        Ok((Device::default(), former))
    }

    pub(crate) async fn write(&self, private_key: Key, port: u16, update: Update) -> Result<(), Error> {
        let request = Request::Write {
            private_key,
            port,
            update,
        };
        let response = self.ask(&request).await.map_err(failed)?;
        response.device.map(drop).map_err(refused)
    }

    /// Stops the helper, if there is one. Its port and device are free afterwards.
    pub(crate) async fn stop(&self) -> Result<(), Error> {
        let request = serde_json::to_vec(&Request::Stop).map_err(|error| failed(error.into()))?;
        let mut watchdog = Watchdog::new(HELPER, &self.socket);
        for _ in 0..STOP_ATTEMPTS {
            watchdog.stop(&request, CALL_DEADLINE).await.map_err(failed)?;
            // A closed connection is no proof of an exit, and without its socket a helper keeps the port for good.
            let probe = self.socket.connect(CALL_DEADLINE);
            if probe.is_err_and(|error| helper::is_absent(&error)) {
                return self.socket.remove().map_err(Error::file(&self.socket.path()));
            }
            tokio::time::sleep(STOP_PAUSE).await;
        }
        Err(refused("it does not stop".to_owned()))
    }

    fn spawn(&self) -> Result<(), Error> {
        let listener = self.socket.bind().map_err(Error::file(&self.socket.path()))?;
        let command = HELPER.command_of(&self.program);
        self.socket.record(HELPER.spawn(command, listener).map_err(failed)?);
        Ok(())
    }

    async fn ask(&self, request: &Request) -> io::Result<Response> {
        let request = serde_json::to_vec(request)?;
        let response = self.socket.call(&request, CALL_DEADLINE).await?;
        Ok(serde_json::from_slice(&response)?)
    }
}

fn failed(error: io::Error) -> Error {
    Error::kernel(format!("call the `engenho {WIREGUARD_HELPER}` process"), error)
}

fn refused(reason: String) -> Error {
    failed(io::Error::other(reason))
}

/// Runs the hidden subcommand [`WIREGUARD_HELPER`].
pub fn wireguard_main() -> ExitCode {
    let run = || serve_wireguard(&UnixListener::from(helper::stdin()?));
    HELPER.main(run, |error| {
        format!("{WIREGUARD_HELPER}: {error}. A member that encrypts pod traffic starts this command itself")
    })
}

/// Runs WireGuard in the calling thread's network namespace, configured by the clients of `listener`, until a client
/// stops it.
///
/// # Errors
/// The listener has failed, or the TUN device was deleted.
pub fn serve_wireguard(listener: &UnixListener) -> io::Result<()> {
    let (mut device, mut ticked_at) = (None::<Userspace>, Instant::now());
    let mut pending = None::<Client>;
    loop {
        let new = listener.as_fd();
        let current = pending.as_ref().map_or(new, |client| client.stream.as_fd());
        let has_new_client = match &mut device {
            Some(device) => {
                let [tun, udp] = device.files();
                let [has_packets, has_datagrams, has_new_client, _] = os::readable([tun, udp, new, current], TICK)?;
                if ticked_at.elapsed() >= TICK {
                    ticked_at = Instant::now();
                    device.run_timers();
                }
                if has_datagrams {
                    device.decrypt();
                }
                if has_packets {
                    device.encrypt()?;
                }
                has_new_client
            }
            None => os::readable([new, current], TICK)?[0],
        };
        let request = pending.as_mut().and_then(Client::read_request);
        let Some((request, client)) = request.and_then(|request| Some((request, pending.take()?))) else {
            // The daemon makes one call at a time, so it has given up on an unfinished one.
            if has_new_client {
                pending = Some(Client::accept(listener)?);
            }
            continue;
        };
        let state = match request {
            Ok(Request::Read) => Ok(device.as_ref().map(Userspace::state).unwrap_or_default()),
            Ok(Request::Write {
                private_key,
                port,
                update,
            }) => configure(&mut device, private_key, port, update),
            Ok(Request::Stop) => {
                // Drop it before the connection closes, which signals to the client that the port is free.
                drop(device);
                return Ok(());
            }
            Err(error) => Err(error),
        };
        let response = Response {
            binary: binary(),
            device: state.map_err(|error| error.to_string()),
        };
        // A client that has disconnected will retry.
        let _ = client.respond(&serde_json::to_vec(&response)?);
    }
}

/// A call of the daemon. Its request is read as it arrives, because a busy daemon must not hold up the packets.
struct Client {
    stream: UnixStream,
    request: Vec<u8>,
}

impl Client {
    fn accept(listener: &UnixListener) -> io::Result<Self> {
        let (stream, _) = listener.accept()?;
        stream.set_nonblocking(true)?;
        let request = Vec::new();
        Ok(Self { stream, request })
    }

    /// Returns `None` while the request is unfinished.
    fn read_request(&mut self) -> Option<io::Result<Request>> {
        let room = MESSAGE_BYTES_MAX - self.request.len() as u64;
        match (&self.stream).take(room).read_to_end(&mut self.request) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            read => Some(read.and_then(|_| Ok(serde_json::from_slice(&self.request)?))),
        }
    }

    fn respond(mut self, response: &[u8]) -> io::Result<()> {
        self.stream.set_nonblocking(false)?;
        self.stream.set_write_timeout(Some(RESPONSE_DEADLINE))?;
        self.stream.write_all(response)
    }
}

fn configure(device: &mut Option<Userspace>, private_key: Key, port: u16, update: Update) -> io::Result<Device> {
    let kept = device.take().filter(|device| device.is(private_key, port));
    let device = device.insert(match kept {
        Some(kept) => kept,
        None => Userspace::open(private_key, port)?,
    });
    device.update(update);
    Ok(device.state())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::thread::JoinHandle;

    use super::*;

    /// Starts a helper that hangs up on its first client.
    fn impatient_helper(dir: &Path) -> (HelperClient, JoinHandle<io::Result<()>>) {
        let client = HelperClient::new(dir, dir.join("no-such-program"));
        let listener = client.socket.bind().unwrap();
        let helper = std::thread::spawn(move || {
            drop(listener.accept()?);
            serve_wireguard(&listener)
        });
        (client, helper)
    }

    #[tokio::test]
    async fn helper_that_hangs_up_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (client, helper) = impatient_helper(dir.path());
        client.read().await.unwrap();
        assert!(!helper.is_finished());
        client.stop().await.unwrap();
    }

    #[tokio::test]
    async fn helper_keeps_its_socket_until_it_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let (client, helper) = impatient_helper(dir.path());
        let second_name = dir.path().join("second.sock");
        std::fs::hard_link(client.socket.path(), &second_name).unwrap();
        client.stop().await.unwrap();
        assert!(helper::is_absent(&UnixStream::connect(second_name).unwrap_err()));
        helper.join().unwrap().unwrap();
    }
}

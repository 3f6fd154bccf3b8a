//! The member's side of the data plane: it opens the sockets, and starts, updates and replaces the process.
//!
//! All methods block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_gateway_config::outside::Faults;
use engenho_gateway_config::{CONTRACT_PREFIX, Delta, Entries, Entry, Key, Socket};
use foundation::helper::{self, ControlSocket, Starts, Watchdog};
use ipnet::IpNet;

use crate::control::{self, Request, Response, Sockets};
use crate::draining;
use crate::process::{HELPER, NOBODY};
use crate::server::bind;
use crate::stats::RouteStats;
use crate::tables::perimeter::mark_of;

/// The control socket. A new process gets the second name until it has its configuration.
const SOCKET: &str = "gateway.sock";
const NEW_SOCKET: &str = "gateway.new";
/// The working directory of the process, which it may write to.
const LOG_DIR: &str = "log";
const CALL_DEADLINE: Duration = Duration::from_secs(10);
const STATS_DEADLINE: Duration = Duration::from_millis(500);
const AVOID_DEADLINE: Duration = Duration::from_secs(2);
const LEAVE_DEADLINE: Duration = Duration::from_millis(500);

/// Keeps the data plane at the wanted configuration. Dropping it leaves the process running.
pub struct Supervisor {
    dir: PathBuf,
    access_log: bool,
    mark: Option<String>,
    entries: Entries,
    /// The sockets of each frontend.
    frontends: BTreeMap<Key, Vec<Socket>>,
    /// Kept open here too, so that clients wait instead of being refused while a crashed process is replaced.
    sockets: BTreeMap<Socket, OwnedFd>,
    /// True if a process of this binary has `entries`.
    is_current: bool,
    starts: Starts,
    faults: Faults,
}

impl Supervisor {
    /// Creates a supervisor that keeps its files in `dir`. It does nothing until [`Supervisor::apply`].
    pub fn new(dir: PathBuf, access_log: bool) -> Self {
        Self {
            dir,
            access_log,
            mark: None,
            entries: Entries::new(),
            frontends: BTreeMap::new(),
            sockets: BTreeMap::new(),
            is_current: false,
            starts: Starts::new(HELPER),
            faults: Faults::new(),
        }
    }

    /// Sets the cluster's id, so that its data planes recognise each other's requests for outside servers.
    #[must_use]
    pub fn in_cluster(mut self, id: &[u8]) -> Self {
        self.mark = Some(mark_of(id));
        self
    }

    /// Returns whether the configuration needs a process.
    pub fn is_needed(&self) -> bool {
        !self.frontends.is_empty()
    }

    /// Returns whether a process is running. It may have got its configuration before the member restarted.
    pub fn is_running(&self) -> bool {
        let connected = self.socket(SOCKET).connect(STATS_DEADLINE);
        !connected.is_err_and(|error| helper::is_absent(&error))
    }

    /// Returns the faults of outside servers, as of the last [`Supervisor::apply`].
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Applies a change, of which the first must be complete. An empty change repairs a dead or hung process and
    /// retries sockets. Returns the sockets that could not be opened.
    pub fn apply(&mut self, delta: Delta) -> io::Result<Vec<(Socket, io::Error)>> {
        // The next call tries again, and the current process does not depend on it.
        let _ = draining::sweep(&self.dir);
        let delta = delta.apply(&mut self.entries);
        for (key, entry) in &delta.changes {
            match entry.as_deref() {
                Some(Entry::Frontend(frontend)) => self.frontends.insert(key.clone(), frontend.sockets()),
                _ => self.frontends.remove(key),
            };
        }
        if !self.is_needed() {
            (self.sockets, self.is_current) = (BTreeMap::new(), false);
            self.starts.stopped();
            // A draining process must not keep routes or private keys for its open connections.
            let _ = self.update(SOCKET, Delta::complete(&Entries::new()), &[]);
            return self.drain().map(|()| Vec::new());
        }
        if std::mem::take(&mut self.is_current) {
            let (new, failed) = self.open_sockets()?;
            self.is_current = self.update(SOCKET, delta, &new).is_ok();
            if self.is_current {
                return Ok(failed);
            }
        }
        let failed = self.replace()?;
        self.is_current = true;
        self.starts.answered();
        Ok(failed)
    }

    /// Forgets the configuration and ends the process with its connections, unless neither has anything but contracts.
    /// `is_of_contracts` identifies their socket. After `Ok(true)`, the next change must be complete.
    pub fn drop_gateways(&mut self, is_of_contracts: impl Fn(&Socket) -> bool) -> io::Result<bool> {
        // The process may have got its configuration before the member restarted.
        let running = call_or_kill(&self.socket(SOCKET), &Request::Hello, &[]);
        let running = running.map(|(_, sockets)| sockets).unwrap_or_default();
        let mut sockets = running
            .iter()
            .map(|(socket, _)| socket)
            .chain(self.frontends.values().flatten());
        let is_clean = |(key, entry): (&Key, &Arc<Entry>)| {
            key.starts_with(CONTRACT_PREFIX) || matches!(**entry, Entry::Frontend(_))
        };
        if sockets.all(is_of_contracts) && self.entries.iter().all(is_clean) {
            // A draining process cannot be asked for its configuration.
            return draining::kill_all(&self.dir).map(|()| false);
        }
        stop(&self.dir)?;
        *self = Self {
            mark: self.mark.take(),
            ..Self::new(self.dir.clone(), self.access_log)
        };
        Ok(true)
    }

    /// Gives the whole configuration to the running process, or to a new one that takes over its sockets.
    fn replace(&mut self) -> io::Result<Vec<(Socket, io::Error)>> {
        let running = call_or_kill(&self.socket(SOCKET), &Request::Hello, &[]).ok();
        let is_same = running
            .as_ref()
            .is_some_and(|(hello, _)| hello.binary == helper::binary());
        self.sockets
            .extend(running.into_iter().flat_map(|(_, sockets)| sockets));
        let (_, failed) = self.open_sockets()?;
        let copy = |(socket, fd): (&Socket, &OwnedFd)| Ok((*socket, fd.try_clone()?));
        let all: Sockets = self.sockets.iter().map(copy).collect::<io::Result<_>>()?;
        if is_same {
            return self
                .update(SOCKET, Delta::complete(&self.entries), &all)
                .map(|()| failed);
        }
        self.spawn()?;
        self.update(NEW_SOCKET, Delta::complete(&self.entries), &all)?;
        // A failure of the old process must not block its successor.
        let _ = self.drain();
        self.socket(NEW_SOCKET).replace(&self.socket(SOCKET))?;
        Ok(failed)
    }

    /// Tells the process, if there is one, to exit when its connections have ended.
    fn drain(&self) -> io::Result<()> {
        let socket = self.socket(SOCKET);
        match call(&socket, &Request::Drain, &[], CALL_DEADLINE) {
            Err(error) if helper::is_absent(&error) => socket.remove(),
            answer => {
                // The name must be free also on a full disk.
                draining::record(&self.dir, &socket).or_else(|_| socket.remove())?;
                answer.map(drop)
            }
        }
    }

    /// Closes the sockets that are no longer wanted. Returns copies of those that it opened, and the failures.
    fn open_sockets(&mut self) -> io::Result<(Sockets, Vec<(Socket, io::Error)>)> {
        let wanted: BTreeSet<Socket> = self.frontends.values().flatten().copied().collect();
        self.sockets.retain(|socket, _| wanted.contains(socket));
        let (mut new, mut failed) = (Vec::new(), Vec::new());
        for socket in wanted {
            if self.sockets.contains_key(&socket) {
                continue;
            }
            match bind(socket) {
                Ok(fd) => {
                    new.push((socket, fd.try_clone()?));
                    self.sockets.insert(socket, fd);
                }
                Err(error) => failed.push((socket, error)),
            }
        }
        Ok((new, failed))
    }

    fn socket(&self, name: &'static str) -> ControlSocket {
        ControlSocket::new(&self.dir, name)
    }

    fn update(&mut self, name: &'static str, delta: Delta, sockets: &[(Socket, OwnedFd)]) -> io::Result<()> {
        let request = Request::Update {
            delta,
            access_log: self.access_log,
            mark: self.mark.clone(),
        };
        let (response, _) = call_or_kill(&self.socket(name), &request, sockets)?;
        self.faults = response.faults;
        response.error.map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    fn spawn(&self) -> io::Result<()> {
        self.starts.permit()?;
        let (socket, logs) = (self.socket(NEW_SOCKET), self.dir.join(LOG_DIR));
        socket.create_directory()?;
        DirBuilder::new().recursive(true).mode(0o700).create(&logs)?;
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(&logs, Some(NOBODY), Some(NOBODY))?;
        }
        // An earlier attempt may have left a process behind.
        let _ = call_or_kill(&socket, &Request::Stop, &[]);
        let mut command = HELPER.command();
        command.current_dir(logs);
        socket.record(HELPER.spawn(command, socket.bind()?)?);
        Ok(())
    }
}

fn call(
    socket: &ControlSocket,
    request: &Request,
    sockets: &[(Socket, OwnedFd)],
    deadline: Duration,
) -> io::Result<(Response, Sockets)> {
    let stream = socket.connect(deadline)?;
    control::send(&stream, request, sockets)?;
    let response = control::receive(&stream)?;
    if matches!(request, Request::Stop) {
        let _ = (&stream).read(&mut [0]);
    }
    Ok(response)
}

/// Calls the process. If it does not answer in time, waits for a slow one and kills a hung one.
fn call_or_kill(
    socket: &ControlSocket,
    request: &Request,
    sockets: &[(Socket, OwnedFd)],
) -> io::Result<(Response, Sockets)> {
    let answer = call(socket, request, sockets, CALL_DEADLINE);
    if !answer.as_ref().is_err_and(helper::is_unanswered) {
        return answer;
    }
    Watchdog::new(HELPER, socket).blocking_kill_if_hung()?;
    match request {
        // It may have been applied. The whole configuration follows a failed update.
        Request::Update { .. } => answer,
        _ => call(socket, request, sockets, CALL_DEADLINE),
    }
}

/// Stops the process behind `socket`, if there is one.
fn stop_process(socket: &ControlSocket) -> io::Result<()> {
    // The probe detects a hung process sooner than the call's deadline.
    Watchdog::new(HELPER, socket).blocking_kill_if_hung()?;
    match call_or_kill(socket, &Request::Stop, &[]) {
        Err(error) if !helper::is_absent(&error) => Err(error),
        _ => socket.remove(),
    }
}

/// Stops the data plane of `dir`, if there is one, and closes its connections. Hung and draining processes are killed.
pub fn stop(dir: &Path) -> io::Result<()> {
    let [current, new] = [SOCKET, NEW_SOCKET].map(|name| stop_process(&ControlSocket::new(dir, name)));
    current.and(new).and(draining::kill_all(dir))
}

/// Tells the data plane of `dir` to use endpoints in these ranges only while a backend has no better one. The list
/// expires after 10 s. Fails if there is no process, or one of a release that avoids nothing.
pub fn avoid(dir: &Path, unreachable: &[IpNet], degraded: &[IpNet]) -> io::Result<()> {
    let [unreachable, degraded] = [unreachable, degraded].map(|ranges| ranges.iter().map(IpNet::to_string).collect());
    let request = Request::Avoid { unreachable, degraded };
    call(&ControlSocket::new(dir, SOCKET), &request, &[], AVOID_DEADLINE).map(drop)
}

/// Tells the data plane of `dir`, if there is one, to close its HTTP connections to these virtual IPs after their
/// current requests. They would break when the addresses move.
pub fn leave(dir: &Path, addresses: Vec<IpAddr>) -> io::Result<()> {
    let request = Request::Leave { addresses };
    match call(&ControlSocket::new(dir, SOCKET), &request, &[], LEAVE_DEADLINE) {
        Err(error) if !helper::is_absent(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the counters of the data plane of `dir`; none if it is not running.
pub fn read_stats(dir: &Path) -> Vec<RouteStats> {
    let answered = call(&ControlSocket::new(dir, SOCKET), &Request::Stats, &[], STATS_DEADLINE);
    answered.map(|(response, _)| response.stats).unwrap_or_default()
}

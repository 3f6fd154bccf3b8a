//! Container stdio in the shim: copies output to the log and to attached clients, and client input to stdin.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use super::log::{Lines, Log};
use crate::os;

/// Time after which the session of a client that reads nothing fails. The container's output blocks until then. Socket
/// buffers make a slow reader look stalled for many seconds at a time.
const CLIENT_STALL: Duration = Duration::from_secs(120);

/// A container's stdout or stderr.
pub(super) struct Output {
    source: File,
    lines: Lines,
    clients: Vec<Client>,
}

/// An attached client of an output stream.
struct Client {
    /// Key of the client's connection.
    peer: u32,
    to: File,
    /// Output not yet written to the client.
    rest: Vec<u8>,
    since: Instant,
}

/// State of a stream after a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    /// No data is available now.
    Waits,
    /// More data may be available immediately.
    More,
    Ended,
}

impl Output {
    /// Wraps `source`. `stream` is its name in the log.
    pub(super) fn new(source: OwnedFd, stream: &'static str) -> io::Result<Output> {
        os::set_nonblocking(&source)?;
        Ok(Output {
            source: source.into(),
            lines: Lines::new(stream),
            clients: Vec::new(),
        })
    }

    pub(super) fn attach(&mut self, peer: u32, to: OwnedFd) -> io::Result<()> {
        os::set_nonblocking(&to)?;
        self.clients.push(Client {
            peer,
            to: to.into(),
            rest: Vec::new(),
            since: Instant::now(),
        });
        Ok(())
    }

    pub(super) fn detach(&mut self, peer: u32) {
        self.clients.retain(|client| client.peer != peer);
    }

    pub(super) fn has_client(&self, peer: u32) -> bool {
        self.clients.iter().any(|client| client.peer == peer)
    }

    /// Adds the poll entries: the container's pipe, unless a client is behind, and every client.
    pub(super) fn watch(&self, watched: &mut Vec<os::PollFd>) {
        let behind = self.clients.iter().any(|client| !client.rest.is_empty());
        watched.push(match behind {
            true => os::PollFd::nothing(),
            false => os::PollFd::new(self.source.as_fd(), true, false),
        });
        for client in &self.clients {
            watched.push(os::PollFd::new(client.to.as_fd(), false, !client.rest.is_empty()));
        }
    }

    /// Returns the time at which the first stalled client is detached.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let behind = self.clients.iter().filter(|client| !client.rest.is_empty());
        behind.map(|client| client.since + CLIENT_STALL).min()
    }

    /// Handles the poll results for the entries that [`Output::watch`] added, in the same order. Adds the peers that
    /// have stalled to `cut`.
    pub(super) fn proceed(
        &mut self,
        watched: &mut impl Iterator<Item = os::PollFd>,
        buffer: &mut [u8],
        log: &mut Log,
        cut: &mut Vec<u32>,
    ) -> Flow {
        let source = watched.next().is_some_and(os::PollFd::ready);
        let now = Instant::now();
        self.clients.retain_mut(|client| {
            let is_open = !watched.next().is_some_and(os::PollFd::broken) && client.flush(now);
            let has_stalled = !client.rest.is_empty() && now >= client.since + CLIENT_STALL;
            cut.extend(has_stalled.then_some(client.peer));
            is_open && !has_stalled
        });
        let behind = self.clients.iter().any(|client| !client.rest.is_empty());
        match source && !behind {
            true => self.copy(buffer, log),
            false => Flow::Waits,
        }
    }

    /// Copies one buffer to the log and to the clients.
    pub(super) fn copy(&mut self, buffer: &mut [u8], log: &mut Log) -> Flow {
        let length = match self.source.read(buffer) {
            Ok(0) => return Flow::Ended,
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Flow::Waits,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Flow::More,
            // A pty master returns an error once the last process has closed the slave.
            Err(_) => return Flow::Ended,
        };
        let data = &buffer[..length];
        log.write(&mut self.lines, data);
        let now = Instant::now();
        self.clients.retain_mut(|client| {
            client.rest.extend_from_slice(data);
            client.since = now;
            client.flush(now)
        });
        Flow::More
    }

    /// Flushes an unterminated last line to the log, and moves the clients' pending output into their pipes, where it
    /// outlives the shim. Adds the peers for which that fails to `cut`.
    pub(super) fn finish(&mut self, log: &mut Log, cut: &mut Vec<u32>) {
        log.finish(&mut self.lines);
        for client in self.clients.iter_mut().filter(|client| !client.rest.is_empty()) {
            let _ = os::grow_pipe(client.to.as_fd(), client.rest.len());
            if client.flush(Instant::now()) && !client.rest.is_empty() {
                cut.push(client.peer);
            }
        }
    }
}

impl Client {
    /// Writes as much pending output as the client accepts. Returns `false` if the client is gone.
    fn flush(&mut self, now: Instant) -> bool {
        while !self.rest.is_empty() {
            match self.to.write(&self.rest) {
                Ok(0) => return false,
                Ok(taken) => {
                    self.rest.drain(..taken);
                    self.since = now;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
        }
        self.rest = Vec::new();
        true
    }
}

/// The standard input of a container.
pub(super) struct Input {
    to: File,
    /// True to close stdin when the first client closes it (`stdinOnce`).
    once: bool,
    /// True for a terminal, which stays open regardless of clients.
    terminal: bool,
    client: Option<InputClient>,
    rest: Vec<u8>,
}

struct InputClient {
    peer: u32,
    from: File,
}

impl Input {
    pub(super) fn new(to: OwnedFd, once: bool, terminal: bool) -> io::Result<Input> {
        os::set_nonblocking(&to)?;
        Ok(Input {
            to: to.into(),
            once,
            terminal,
            client: None,
            rest: Vec::new(),
        })
    }

    /// Attaches a client, replacing any earlier one.
    pub(super) fn attach(&mut self, peer: u32, from: OwnedFd) -> io::Result<()> {
        os::set_nonblocking(&from)?;
        self.client = Some(InputClient {
            peer,
            from: from.into(),
        });
        Ok(())
    }

    /// Detaches a client. Returns whether stdin stays open.
    pub(super) fn detach(&mut self, peer: u32) -> bool {
        match self.client.take_if(|client| client.peer == peer) {
            Some(_) => self.goes_on(),
            None => true,
        }
    }

    pub(super) fn has_client(&self, peer: u32) -> bool {
        self.peer() == Some(peer)
    }

    /// Returns the peer that is attached to stdin.
    pub(super) fn peer(&self) -> Option<u32> {
        self.client.as_ref().map(|client| client.peer)
    }

    fn goes_on(&self) -> bool {
        self.terminal || !self.once
    }

    pub(super) fn resize(&self, width: u16, height: u16) {
        if self.terminal {
            // A rejected size is ignored.
            let _ = os::set_window_size(self.to.as_fd(), width, height);
        }
    }

    /// Adds the poll entry: the container's pipe if input is pending, and otherwise the client.
    pub(super) fn watch(&self, watched: &mut Vec<os::PollFd>) {
        match (&self.client, self.rest.is_empty()) {
            (_, false) => watched.push(os::PollFd::new(self.to.as_fd(), false, true)),
            (Some(client), true) => watched.push(os::PollFd::new(client.from.as_fd(), true, false)),
            (None, true) => {}
        }
    }

    /// Handles the poll result for the entry that [`Input::watch`] added. Returns whether stdin stays open.
    pub(super) fn proceed(&mut self, watched: &mut impl Iterator<Item = os::PollFd>, buffer: &mut [u8]) -> bool {
        if self.rest.is_empty() && self.client.is_none() {
            return true;
        }
        if !watched.next().is_some_and(os::PollFd::ready) {
            return true;
        }
        if let (true, Some(client)) = (self.rest.is_empty(), &mut self.client) {
            match client.from.read(buffer) {
                Ok(0) => {
                    self.client = None;
                    return self.goes_on();
                }
                Ok(length) => self.rest.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(_) => {
                    self.client = None;
                    return self.goes_on();
                }
            }
        }
        match self.to.write(&self.rest) {
            Ok(taken) => {
                self.rest.drain(..taken);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            // The container has closed its stdin.
            Err(_) => return false,
        }
        if self.rest.is_empty() {
            self.rest = Vec::new();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_that_is_behind_at_the_exit_gets_all_output() {
        let (source, mut container) = io::pipe().unwrap();
        let (mut client, to) = io::pipe().unwrap();
        let mut output = Output::new(source.into(), "stdout").unwrap();
        output.attach(1, to.into()).unwrap();
        let mut log = Log::open(None, None).unwrap();
        // More than the client's pipe holds.
        for _ in 0..40 {
            container.write_all(&[b'x'; 4096]).unwrap();
            assert_eq!(output.copy(&mut [0; 4096], &mut log), Flow::More);
        }
        let mut cut = Vec::new();
        output.finish(&mut log, &mut cut);
        drop(output);
        assert_eq!(client.read_to_end(&mut Vec::new()).unwrap(), 40 * 4096);
        assert!(cut.is_empty());
    }
}

//! The streams of a container: from its output to the log and to clients, from a client to its input.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use super::log::{Lines, Log};
use crate::os;

/// How long a client may take nothing before it is let go. Meanwhile the container's output waits for it.
const CLIENT_STALL: Duration = Duration::from_secs(10);

/// What a container writes to one of its streams.
pub(super) struct Output {
    source: File,
    lines: Lines,
    clients: Vec<Client>,
}

/// Somebody who sees the output too.
struct Client {
    /// The connection that it belongs to.
    peer: u32,
    to: File,
    /// What it has not taken yet.
    rest: Vec<u8>,
    since: Instant,
}

/// Whether a stream goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    /// More may come, but not now.
    Waits,
    /// There may be more at once.
    More,
    Ended,
}

impl Output {
    /// `stream` is the name in the log.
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

    /// What to wait for: the container, unless a client is behind, and all clients.
    pub(super) fn watch(&self, watched: &mut Vec<os::Watched>) {
        let behind = self.clients.iter().any(|client| !client.rest.is_empty());
        watched.push(match behind {
            true => os::Watched::nothing(),
            false => os::Watched::new(self.source.as_fd(), true, false),
        });
        for client in &self.clients {
            watched.push(os::Watched::new(client.to.as_fd(), false, !client.rest.is_empty()));
        }
    }

    /// When a client that is behind is to be let go.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let behind = self.clients.iter().filter(|client| !client.rest.is_empty());
        behind.map(|client| client.since + CLIENT_STALL).min()
    }

    /// Goes on with what [`Output::watch`] has waited for, in the same order.
    pub(super) fn proceed(
        &mut self,
        watched: &mut impl Iterator<Item = os::Watched>,
        buffer: &mut [u8],
        log: &mut Log,
    ) -> Flow {
        let source = watched.next().is_some_and(os::Watched::ready);
        let now = Instant::now();
        self.clients.retain_mut(|client| {
            let event = watched.next();
            let gone = event.is_some_and(os::Watched::broken);
            !gone && client.flush(now)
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
            // A terminal says so when the last program has closed it.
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

    /// Writes a line that has no end: nobody will finish it.
    pub(super) fn finish(&mut self, log: &mut Log) {
        log.finish(&mut self.lines);
    }
}

impl Client {
    /// Gives the client what it takes. `false` if it is gone, or too slow.
    fn flush(&mut self, now: Instant) -> bool {
        while !self.rest.is_empty() {
            match self.to.write(&self.rest) {
                Ok(0) => return false,
                Ok(taken) => {
                    self.rest.drain(..taken);
                    self.since = now;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return now < self.since + CLIENT_STALL,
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
    /// Closes with the first client's.
    once: bool,
    /// A terminal stays open whatever clients do.
    terminal: bool,
    client: Option<Typist>,
    rest: Vec<u8>,
}

struct Typist {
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

    /// The last client that comes has the input.
    pub(super) fn attach(&mut self, peer: u32, from: OwnedFd) -> io::Result<()> {
        os::set_nonblocking(&from)?;
        self.client = Some(Typist {
            peer,
            from: from.into(),
        });
        Ok(())
    }

    /// Returns whether the input goes on.
    pub(super) fn detach(&mut self, peer: u32) -> bool {
        match self.client.take_if(|client| client.peer == peer) {
            Some(_) => self.goes_on(),
            None => true,
        }
    }

    pub(super) fn has_client(&self, peer: u32) -> bool {
        self.peer() == Some(peer)
    }

    /// The peer that is attached to the input.
    pub(super) fn peer(&self) -> Option<u32> {
        self.client.as_ref().map(|client| client.peer)
    }

    fn goes_on(&self) -> bool {
        self.terminal || !self.once
    }

    pub(super) fn resize(&self, width: u16, height: u16) {
        if self.terminal {
            // A size that the terminal doesn't take changes nothing.
            let _ = os::set_window_size(self.to.as_fd(), width, height);
        }
    }

    /// What to wait for: the container if something is left for it, or else the client.
    pub(super) fn watch(&self, watched: &mut Vec<os::Watched>) {
        match (&self.client, self.rest.is_empty()) {
            (_, false) => watched.push(os::Watched::new(self.to.as_fd(), false, true)),
            (Some(client), true) => watched.push(os::Watched::new(client.from.as_fd(), true, false)),
            (None, true) => {}
        }
    }

    /// Goes on with what [`Input::watch`] has waited for. Returns whether the input goes on.
    pub(super) fn proceed(&mut self, watched: &mut impl Iterator<Item = os::Watched>, buffer: &mut [u8]) -> bool {
        if self.rest.is_empty() && self.client.is_none() {
            return true;
        }
        if !watched.next().is_some_and(os::Watched::ready) {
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
            // The container has closed its input.
            Err(_) => return false,
        }
        if self.rest.is_empty() {
            self.rest = Vec::new();
        }
        true
    }
}

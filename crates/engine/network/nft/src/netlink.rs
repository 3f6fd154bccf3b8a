//! The `NETLINK_NETFILTER` socket: commits nftables transactions and runs dumps.

use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::libc::{ENOBUFS, MSG_DONTWAIT};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{SndBuf, SndBufForce};

use crate::batch::{Batch, describe};
use crate::wire::{self, GENERATION_ID, flag, message};
use crate::{Error, Table};

/// Maximum size of a transaction, in bytes.
const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// Size of the receive buffer. The kernel sends dump responses of up to 32 KiB.
const ANSWER_BYTES: usize = 64 << 10;

/// Maximum number of attempts at a dump that concurrent changes interrupt.
const LIST_ATTEMPTS: u32 = 20;

/// A netfilter socket in the network namespace in which it was opened.
///
/// The kernel processes a request synchronously during the send, so calls wait for nothing else. Most take
/// microseconds; thousands of changes take up to a few hundred milliseconds.
pub struct Netlink {
    socket: Socket,
    answer: Vec<u8>,
    /// Current size of the send buffer, in bytes.
    sendable: usize,
}

/// The kernel's error for one message.
pub(crate) struct Refused {
    pub sequence: u32,
    pub source: io::Error,
    /// Offset of the rejected attribute in the message.
    pub offset: Option<u32>,
    pub detail: String,
}

/// The errors and acknowledgements of a request.
#[derive(Default)]
pub(crate) struct Outcome {
    pub refused: Vec<Refused>,
    /// Sequence number of the last acknowledged message.
    confirmed: Option<u32>,
    /// True if a concurrent change interrupted the dump.
    interrupted: bool,
}

impl Netlink {
    /// Opens a socket. Changes require `CAP_NET_ADMIN` in the network namespace.
    pub fn open() -> Result<Self, Error> {
        Self::open_with(crate::monitor::bind_as_own)
    }

    /// Opens a socket whose changes a [`Monitor`](crate::Monitor) of this process reports.
    #[cfg(feature = "testing")]
    pub fn open_as_other_process() -> Result<Self, Error> {
        Self::open_with(|socket| socket.bind_auto().map(drop))
    }

    fn open_with(bind: fn(&mut Socket) -> io::Result<()>) -> Result<Self, Error> {
        let open = || {
            let mut socket = Socket::new(NETLINK_NETFILTER)?;
            bind(&mut socket)?;
            // Without these options the kernel echoes each rejected message, and gives no error details.
            socket.set_cap_ack(true)?;
            socket.set_ext_ack(true)?;
            Ok(socket)
        };
        Ok(Self {
            socket: open().map_err(Error::Socket)?,
            answer: Vec::with_capacity(ANSWER_BYTES),
            sendable: 0,
        })
    }

    /// Applies a batch atomically.
    pub fn commit(&mut self, batch: Batch) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        let table = batch.table().name.to_string();
        let (bytes, last) = batch.close();
        let outcome = self.exchange(&bytes, |_| {})?;
        if let Some(first) = outcome.refused.into_iter().min_by_key(|refused| refused.sequence) {
            // ERESTART, which is internal to the kernel.
            if first.source.raw_os_error() == Some(85) {
                return Err(Error::Outdated);
            }
            return Err(Error::Refused {
                object: describe(&bytes, first.sequence, first.offset),
                table,
                source: first.source,
                detail: first.detail,
            });
        }
        match outcome.confirmed {
            Some(confirmed) if confirmed == last => Ok(()),
            _ => Err(Error::BadResponse("commit an nftables transaction")),
        }
    }

    /// Returns the ruleset's generation ID, which changes with every transaction.
    pub fn generation(&mut self) -> Result<u32, Error> {
        let mut request = Vec::new();
        let start = wire::begin(&mut request, message::GENERATION_GET, 0, 1, 0, 0);
        wire::end(&mut request, start);
        let mut generation = None;
        self.ask("read the nftables generation", &request, |answer| {
            if answer.kind == message::GENERATION_NEW {
                generation = wire::read_u32(answer.attributes(), GENERATION_ID);
            }
        })?;
        generation.ok_or(Error::BadResponse("read the nftables generation"))
    }

    /// Runs a dump request. An interrupted dump is restarted, and `collect` then receives all responses again with an
    /// empty vector.
    pub(crate) fn list<T>(
        &mut self,
        what: &'static str,
        request: &[u8],
        collect: impl Fn(&mut Vec<T>, wire::Received<'_>),
    ) -> Result<Vec<T>, Error> {
        for _ in 0..LIST_ATTEMPTS {
            let mut found = Vec::new();
            let outcome = self.ask(what, request, |answer| collect(&mut found, answer))?;
            if !outcome.interrupted {
                return Ok(found);
            }
        }
        Err(Error::RetriesExhausted(LIST_ATTEMPTS))
    }

    fn ask(
        &mut self,
        what: &'static str,
        request: &[u8],
        each: impl FnMut(wire::Received<'_>),
    ) -> Result<Outcome, Error> {
        let mut outcome = self.exchange(request, each)?;
        match outcome.refused.pop() {
            Some(refused) => Err(Error::Denied {
                what,
                source: refused.source,
            }),
            None => Ok(outcome),
        }
    }

    /// Sends messages and reads all responses.
    pub(crate) fn exchange(
        &mut self,
        request: &[u8],
        mut each: impl FnMut(wire::Received<'_>),
    ) -> Result<Outcome, Error> {
        self.make_room(request.len())?;
        self.socket.send(request, 0).map_err(Error::Socket)?;
        let mut outcome = Outcome::default();
        loop {
            self.answer.clear();
            match self.socket.recv(&mut self.answer, MSG_DONTWAIT) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(outcome),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                // The errors overflowed the receive buffer. The first ones were delivered, which is enough.
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => continue,
                Err(error) => return Err(Error::Socket(error)),
            }
            for answer in wire::messages(&self.answer) {
                outcome.interrupted |= answer.kind != message::ERROR && answer.flags & flag::DUMP_INTERRUPTED != 0;
                match answer.kind {
                    message::ERROR | message::DONE => outcome.note(answer),
                    _ => each(answer),
                }
            }
        }
    }

    /// Grows the send buffer to fit a message of this size.
    fn make_room(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(Error::TooLarge(bytes));
        }
        if bytes + 1024 > self.sendable {
            let room = (bytes + 1024).next_power_of_two().max(128 << 10);
            // Exceed the limit for unprivileged users if permitted.
            setsockopt(&self.socket, SndBufForce, &room)
                .or_else(|_| setsockopt(&self.socket, SndBuf, &room))
                .map_err(|error| Error::Socket(error.into()))?;
            self.sendable = room;
        }
        Ok(())
    }
}

impl Outcome {
    /// Records an error, or an ACK, which is an error with code 0. The end of a dump also carries a code.
    fn note(&mut self, answer: wire::Received<'_>) {
        let code = wire::number(answer.payload).map_or(0, u32::cast_signed);
        if code == 0 {
            if answer.kind == message::ERROR {
                self.confirmed = Some(answer.sequence);
            }
            return;
        }
        // The code is followed by the header of the original message.
        let explained = answer.kind == message::ERROR && answer.flags & flag::ACK_ATTRIBUTES != 0;
        let attributes = answer.payload.get(4 + wire::HEADER_BYTES..).filter(|_| explained);
        let attributes = attributes.unwrap_or_default();
        let text = wire::read_text(attributes, wire::refusal::MESSAGE);
        self.refused.push(Refused {
            sequence: answer.sequence,
            source: io::Error::from_raw_os_error(-code),
            // In host byte order, unlike other attributes.
            offset: wire::read_nested(attributes, wire::refusal::OFFSET).and_then(wire::number),
            detail: text.map(|text| format!(" ({text})")).unwrap_or_default(),
        });
    }
}

/// Deletes a table and its content. Succeeds if it does not exist.
pub fn remove(table: &Table) -> Result<(), Error> {
    let mut batch = Batch::new(table);
    // Add the table first, because deleting a missing table fails.
    batch.add_table();
    batch.delete_table();
    Netlink::open()?.commit(batch)
}

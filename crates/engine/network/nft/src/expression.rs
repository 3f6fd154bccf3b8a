//! What rules are made of: small steps that load, compare and act on sixteen registers of four bytes.

use std::sync::Arc;
use std::time::Duration;

use crate::wire::{Attributes, LIST_ELEMENT, data};

/// The name of a chain, set or map: up to 255 bytes, letters, digits and `/ \ _ . -`, a letter first.
pub type Name = Arc<str>;

/// A register: what a step writes, a later one of the same rule reads. Longer values go on in the next registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Register(u8);

impl Register {
    /// The register of this index, 0 to 15.
    ///
    /// # Panics
    /// If there is none.
    pub const fn new(index: u8) -> Self {
        assert!(index < 16, "there are sixteen registers");
        Self(index)
    }

    /// The one so many registers on.
    ///
    /// # Panics
    /// If there is none.
    pub const fn after(self, registers: u8) -> Self {
        Self::new(self.0 + registers)
    }

    /// `NFT_REG32_00` is 8.
    fn number(self) -> u32 {
        u32::from(self.0) + 8
    }
}

/// Where the way of a packet goes on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// On to the next base chain.
    Accept,
    /// The packet is gone.
    Drop,
    /// Back to the rule after the jump that led here.
    Return,
    /// Into a chain, and back at its end.
    Jump(Name),
    /// Into a chain, and at its end back to where the present one was jumped to from.
    Goto(Name),
}

impl Verdict {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        let (code, chain) = match self {
            Self::Drop => (0, None),
            Self::Accept => (1, None),
            Self::Jump(chain) => (-3, Some(chain)),
            Self::Goto(chain) => (-4, Some(chain)),
            Self::Return => (-5_i32, None),
        };
        out.nest(data::VERDICT, |out| {
            out.put(data::VERDICT_CODE, &code.to_be_bytes());
            if let Some(chain) = chain {
                out.put_text(data::VERDICT_CHAIN, chain);
            }
        });
    }

    pub(crate) fn read(attributes: &[u8]) -> Option<Self> {
        let chain = || crate::wire::read_text(attributes, data::VERDICT_CHAIN).map(Name::from);
        match crate::wire::read_u32(attributes, data::VERDICT_CODE)?.cast_signed() {
            0 => Some(Self::Drop),
            1 => Some(Self::Accept),
            -3 => chain().map(Self::Jump),
            -4 => chain().map(Self::Goto),
            -5 => Some(Self::Return),
            _ => None,
        }
    }
}

/// A header of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// What the kernel knows about a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meta {
    /// Four bytes in the machine's order.
    Mark = 3,
    /// Index of the interface it came through, four bytes in the machine's order.
    InputInterface = 4,
    /// Index of the interface it leaves through, likewise.
    OutputInterface = 5,
    /// One byte: 2 for IPv4, 10 for IPv6.
    Family = 15,
    /// One byte: the number of the transport protocol.
    Protocol = 16,
}

/// What connection tracking knows about a packet's connection. Four bytes in the machine's order each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tracked {
    /// Bits: 2 established, 4 related, 8 new.
    State = 0,
    /// Bits: 32 its destination was changed.
    Status = 2,
}

/// How to compare. Bytes are compared from the first on, as big endian numbers are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Is {
    Equal = 0,
    Unequal = 1,
    Less = 2,
    AtMost = 3,
    Greater = 4,
    AtLeast = 5,
}

/// What a step does to an element of a set or map that packets write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Write {
    /// Adds it. One that is there stays as it is.
    Add = 0,
    /// Adds it, or starts its timeout anew.
    Update = 1,
    /// Removes it.
    Delete = 2,
}

/// Which end of a connection gets another address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source = 0,
    Destination = 1,
}

/// How a sender hears that its packet goes nowhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// ICMP or ICMPv6 "port unreachable", in inet tables.
    Port,
    /// ICMP "communication administratively prohibited", in inet tables.
    Prohibited,
    /// A TCP reset. The rule has to match TCP.
    Reset,
}

/// A step of a rule. One that doesn't match ends the rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    /// Loads `length` bytes of a header.
    Payload {
        to: Register,
        header: Header,
        offset: u32,
        length: u32,
    },
    Meta {
        to: Register,
        key: Meta,
    },
    SetMark {
        from: Register,
    },
    Tracked {
        to: Register,
        key: Tracked,
    },
    /// Loads what kind of address the packet's source or destination is to this machine: four bytes in its order, 2 is
    /// one of its own.
    AddressKind {
        to: Register,
        of: Side,
    },
    Load {
        to: Register,
        value: Vec<u8>,
    },
    Verdict(Verdict),
    Compare {
        from: Register,
        is: Is,
        value: Vec<u8>,
    },
    /// Matches from `low` to `high`, both included.
    Range {
        from: Register,
        low: Vec<u8>,
        high: Vec<u8>,
    },
    /// `to = (from & mask) ^ flip`
    Bitwise {
        from: Register,
        to: Register,
        mask: Vec<u8>,
        flip: Vec<u8>,
    },
    /// Matches if the set has the key that begins in `from`, or with `not` if it hasn't.
    Lookup {
        set: Name,
        from: Register,
        not: bool,
    },
    /// Loads what the map has for a key. Doesn't match if that is nothing.
    Map {
        map: Name,
        from: Register,
        to: Register,
    },
    /// Follows the verdict that the map has for a key, if any.
    Decide {
        map: Name,
        from: Register,
    },
    /// Changes a set or map that packets write. Doesn't match if it is full. Maps want the register of the value, also
    /// where an element is deleted.
    Write {
        set: Name,
        how: Write,
        key: Register,
        value: Option<Register>,
        timeout: Option<Duration>,
    },
    /// Loads a random number below `modulus`: four bytes in the machine's order.
    Random {
        to: Register,
        modulus: u32,
    },
    /// Loads the Jenkins hash of `length` bytes modulo `modulus`, likewise.
    Hash {
        from: Register,
        length: u32,
        to: Register,
        modulus: u32,
        seed: u32,
    },
    /// Gives the connection another address, and another port if there is a register for it. Only in chains for that.
    Translate {
        side: Side,
        version: crate::Version,
        address: Register,
        port: Option<Register>,
    },
    /// Gives the connection this machine's address on the way out as its source, and a random port.
    Masquerade,
    /// Leads the connection to this machine itself.
    Redirect {
        port: Option<Register>,
    },
    Reject(Refusal),
    /// Matches so many packets in a time, and `burst` more at once.
    Limit {
        packets: u64,
        per: Duration,
        burst: u32,
    },
    Counter,
}

impl Expression {
    /// Writes the step as an element of a list of expressions.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.nest(LIST_ELEMENT, |out| match self {
            Self::Payload {
                to,
                header,
                offset,
                length,
            } => numbers(out, "payload", &[to.number(), *header as u32, *offset, *length]),
            Self::Meta { to, key } => numbers(out, "meta", &[to.number(), *key as u32]),
            Self::SetMark { from } => named(out, "meta", |out| {
                out.put_u32(2, Meta::Mark as u32);
                out.put_u32(3, from.number());
            }),
            Self::Tracked { to, key } => numbers(out, "ct", &[to.number(), *key as u32]),
            Self::AddressKind { to, of } => {
                let which = match of {
                    Side::Source => 1,
                    Side::Destination => 2,
                };
                numbers(out, "fib", &[to.number(), 3, which]);
            }
            Self::Load { to, value } => named(out, "immediate", |out| {
                out.put_u32(1, to.number());
                put_value(out, 2, value);
            }),
            Self::Verdict(verdict) => named(out, "immediate", |out| {
                out.put_u32(1, 0);
                out.nest(2, |out| verdict.put(out));
            }),
            Self::Compare { from, is, value } => named(out, "cmp", |out| {
                out.put_u32(1, from.number());
                out.put_u32(2, *is as u32);
                put_value(out, 3, value);
            }),
            Self::Range { from, low, high } => named(out, "range", |out| {
                out.put_u32(1, from.number());
                out.put_u32(2, 0);
                put_value(out, 3, low);
                put_value(out, 4, high);
            }),
            Self::Bitwise { from, to, mask, flip } => named(out, "bitwise", |out| {
                out.put_u32(1, from.number());
                out.put_u32(2, to.number());
                out.put_u32(3, mask.len() as u32);
                put_value(out, 4, mask);
                put_value(out, 5, flip);
            }),
            Self::Lookup { set, from, not } => named(out, "lookup", |out| {
                out.put_text(1, set);
                out.put_u32(2, from.number());
                out.put_u32(5, u32::from(*not));
            }),
            Self::Map { map, from, to } => put_map(out, map, *from, to.number()),
            Self::Decide { map, from } => put_map(out, map, *from, 0),
            Self::Write {
                set,
                how,
                key,
                value,
                timeout,
            } => named(out, "dynset", |out| {
                out.put_text(1, set);
                out.put_u32(3, *how as u32);
                out.put_u32(4, key.number());
                if let Some(value) = value {
                    out.put_u32(5, value.number());
                }
                if let Some(timeout) = timeout {
                    out.put_u64(6, milliseconds(*timeout));
                }
            }),
            Self::Random { to, modulus } => numbers(out, "numgen", &[to.number(), *modulus, 1]),
            Self::Hash {
                from,
                length,
                to,
                modulus,
                seed,
            } => numbers(out, "hash", &[from.number(), to.number(), *length, *modulus, *seed]),
            Self::Translate {
                side,
                version,
                address,
                port,
            } => named(out, "nat", |out| {
                out.put_u32(1, *side as u32);
                out.put_u32(2, u32::from(version.family()));
                out.put_u32(3, address.number());
                if let Some(port) = port {
                    out.put_u32(5, port.number());
                }
            }),
            // NF_NAT_RANGE_PROTO_RANDOM_FULLY
            Self::Masquerade => numbers(out, "masq", &[1 << 4]),
            Self::Redirect { port } => named(out, "redir", |out| {
                if let Some(port) = port {
                    out.put_u32(1, port.number());
                }
            }),
            Self::Reject(refusal) => named(out, "reject", |out| {
                let (kind, code) = match refusal {
                    Refusal::Port => (2, 1),
                    Refusal::Prohibited => (2, 3),
                    Refusal::Reset => (1, 0),
                };
                out.put_u32(1, kind);
                out.put(2, &[code]);
            }),
            Self::Limit { packets, per, burst } => named(out, "limit", |out| {
                out.put_u64(1, *packets);
                out.put_u64(2, per.as_secs());
                out.put_u32(3, *burst);
                out.put_u32(4, 0);
                out.put_u32(5, 0);
            }),
            Self::Counter => named(out, "counter", |_| {}),
        });
    }
}

/// The name and the attributes of an expression.
fn named(out: &mut Vec<u8>, name: &str, fill: impl FnOnce(&mut Vec<u8>)) {
    out.put_text(1, name);
    out.nest(2, fill);
}

/// An expression whose attributes are numbers, from the first on.
fn numbers(out: &mut Vec<u8>, name: &str, values: &[u32]) {
    named(out, name, |out| {
        for (kind, value) in (1..).zip(values) {
            out.put_u32(kind, *value);
        }
    });
}

fn put_map(out: &mut Vec<u8>, map: &str, from: Register, to: u32) {
    named(out, "lookup", |out| {
        out.put_text(1, map);
        out.put_u32(2, from.number());
        out.put_u32(3, to);
    });
}

/// Bytes as the kernel wants data: inside an attribute of their own.
pub(crate) fn put_value(out: &mut Vec<u8>, kind: u16, value: &[u8]) {
    out.nest(kind, |out| out.put(data::VALUE, value));
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

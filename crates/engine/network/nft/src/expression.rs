//! nftables expressions: the instructions of a rule, which load, compare and act on sixteen 32-bit registers.

use std::sync::Arc;
use std::time::Duration;

use crate::wire::{Attributes, LIST_ELEMENT, data};

/// The name of a chain, set or map: up to 255 bytes of letters, digits and `/ \ _ . -`, starting with a letter.
pub type Name = Arc<str>;

/// A 32-bit register, which passes data between the expressions of one rule. Longer values continue in the following
/// registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Register(u8);

impl Register {
    /// Returns the register with this index.
    ///
    /// # Panics
    /// If `index` is above 15.
    pub const fn new(index: u8) -> Self {
        assert!(index < 16, "register index must be below 16");
        Self(index)
    }

    /// Returns the register `registers` positions later.
    ///
    /// # Panics
    /// If its index is above 15.
    pub const fn after(self, registers: u8) -> Self {
        Self::new(self.0 + registers)
    }

    /// `NFT_REG32_00` is 8.
    fn number(self) -> u32 {
        u32::from(self.0) + 8
    }
}

/// An nftables verdict.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Ends this base chain. The packet continues with the next one.
    Accept,
    /// Discards the packet.
    Drop,
    /// Resumes after the calling `jump`.
    Return,
    /// Evaluates a chain, then resumes after this rule.
    Jump(Name),
    /// Evaluates a chain, then returns to the current chain's caller.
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

/// The base header of a payload expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Header {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// A key of the `meta` expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meta {
    /// Packet mark: four bytes in host byte order.
    Mark = 3,
    /// Input interface index: four bytes in host byte order.
    InputInterface = 4,
    /// Output interface index: four bytes in host byte order.
    OutputInterface = 5,
    /// `nfproto`, one byte: 2 for IPv4, 10 for IPv6.
    Family = 15,
    /// `l4proto`, one byte: the IP protocol number.
    Protocol = 16,
    /// `protocol`, two bytes: the frame's EtherType.
    EtherType = 1,
}

/// A key of the conntrack (`ct`) expression. Each value is four bytes in host byte order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConntrackKey {
    /// `ct state` bits: 2 established, 4 related, 8 new.
    State = 0,
    /// `ct status` bits: 32 DNAT.
    Status = 2,
}

/// A comparison operator. Bytes are compared lexicographically, like big-endian numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareOp {
    Equal = 0,
    Unequal = 1,
    Less = 2,
    AtMost = 3,
    Greater = 4,
    AtLeast = 5,
}

/// An operation on an element of a dynamic set or map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DynsetOp {
    /// Adds the element. An existing element is unchanged.
    Add = 0,
    /// Adds the element, or refreshes its timeout.
    Update = 1,
    /// Deletes the element.
    Delete = 2,
}

/// The source or destination of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source = 0,
    Destination = 1,
}

/// The response of a `reject` statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectWith {
    /// ICMP or ICMPv6 "port unreachable", in inet tables.
    Port,
    /// ICMP "communication administratively prohibited", in inet tables.
    Prohibited,
    /// A TCP reset. The rule must match TCP.
    Reset,
}

/// One instruction of a rule. An expression that does not match ends the rule.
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
    Conntrack {
        to: Register,
        key: ConntrackKey,
    },
    /// Loads the type of the source or destination address (`fib ... type`): four bytes in host byte order, 2 for a
    /// local address.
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
        is: CompareOp,
        value: Vec<u8>,
    },
    /// Matches values from `low` to `high`, inclusive.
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
    /// Matches if the set contains the key that starts at `from`. `not` inverts the match.
    Lookup {
        set: Name,
        from: Register,
        not: bool,
    },
    /// Loads the map's value for a key. Does not match if the key is absent.
    ///
    /// Never pass the register `to` to a lookup or a [`Dynset`](Self::Dynset). The kernel accepts that, but libnftables
    /// aborts when it reads such a rule, which ends `nft` and firewalld.
    Map {
        map: Name,
        from: Register,
        to: Register,
    },
    /// Applies the verdict map's entry for a key (`vmap`), if there is one.
    VerdictMap {
        map: Name,
        from: Register,
    },
    /// Modifies a dynamic set or map. Does not match if the set is full. A map requires the `value` register, even for
    /// a deletion.
    Dynset {
        set: Name,
        how: DynsetOp,
        key: Register,
        value: Option<Register>,
        timeout: Option<Duration>,
    },
    /// Loads a random number below `modulus` (`numgen`): four bytes in host byte order.
    Random {
        to: Register,
        modulus: u32,
    },
    /// Loads the Jenkins hash of `length` bytes modulo `modulus`: four bytes in host byte order.
    Hash {
        from: Register,
        length: u32,
        to: Register,
        modulus: u32,
        seed: u32,
    },
    /// SNAT or DNAT to an address, and optionally a port. Valid only in NAT chains.
    Nat {
        side: Side,
        version: crate::Version,
        address: Register,
        port: Option<Register>,
    },
    /// SNAT to the outgoing interface's address, with a fully random port.
    Masquerade,
    /// DNAT to the local host.
    Redirect {
        port: Option<Register>,
    },
    Reject(RejectWith),
    /// Matches at most `packets` packets per interval, plus a `burst`.
    Limit {
        packets: u64,
        per: Duration,
        burst: u32,
    },
    Counter,
    /// Overwrites `length` bytes of a header, and updates the Internet checksum at `checksum_offset`. Some kernels
    /// refuse it in a user namespace.
    SetPayload {
        from: Register,
        header: Header,
        offset: u32,
        length: u32,
        checksum_offset: Option<u32>,
    },
    /// Loads the connection's destination address before DNAT (`ct original ip daddr`).
    OriginalDestination {
        to: Register,
        version: crate::Version,
    },
}

impl Expression {
    /// Encodes the expression as an element of an expression list.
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
            Self::Conntrack { to, key } => numbers(out, "ct", &[to.number(), *key as u32]),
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
            Self::VerdictMap { map, from } => put_map(out, map, *from, 0),
            Self::Dynset {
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
            Self::Nat {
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
                    RejectWith::Port => (2, 1),
                    RejectWith::Prohibited => (2, 3),
                    RejectWith::Reset => (1, 0),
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
            Self::SetPayload {
                from,
                header,
                offset,
                length,
                checksum_offset,
            } => named(out, "payload", |out| {
                out.put_u32(2, *header as u32);
                out.put_u32(3, *offset);
                out.put_u32(4, *length);
                out.put_u32(5, from.number());
                if let Some(checksum_offset) = checksum_offset {
                    // NFT_PAYLOAD_CSUM_INET
                    out.put_u32(6, 1);
                    out.put_u32(7, *checksum_offset);
                }
            }),
            Self::OriginalDestination { to, version } => named(out, "ct", |out| {
                // NFT_CT_DST_IP, NFT_CT_DST_IP6
                let key = match version {
                    crate::Version::V4 => 20,
                    crate::Version::V6 => 22,
                };
                out.put_u32(1, to.number());
                out.put_u32(2, key);
                // IP_CT_DIR_ORIGINAL
                out.put(3, &[0]);
            }),
        });
    }
}

/// Encodes an expression's name and attributes.
fn named(out: &mut Vec<u8>, name: &str, fill: impl FnOnce(&mut Vec<u8>)) {
    out.put_text(1, name);
    out.nest(2, fill);
}

/// Encodes an expression whose attributes 1, 2, ... are all 32-bit numbers.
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

/// Encodes bytes as a nested `NFTA_DATA_VALUE` attribute.
pub(crate) fn put_value(out: &mut Vec<u8>, kind: u16, value: &[u8]) {
    out.nest(kind, |out| out.put(data::VALUE, value));
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

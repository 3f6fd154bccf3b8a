//! IP families, transport protocols, and nftables data types with their encoding in sets and registers.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::expression::{CompareOp, Expression, Header, Meta, Register, Side};

/// An IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    V4,
    V6,
}

impl Version {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the family of an address.
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// `NFPROTO_IPV4`, `NFPROTO_IPV6`; the same as `AF_INET` and `AF_INET6`.
    pub(crate) const fn family(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// Returns the number of registers that an address occupies.
    pub const fn registers(self) -> u8 {
        match self {
            Self::V4 => 1,
            Self::V6 => 4,
        }
    }

    /// Returns the nftables data type of an address.
    pub const fn field(self) -> Field {
        match self {
            Self::V4 => Field::V4,
            Self::V6 => Field::V6,
        }
    }

    /// Matches packets of this family (`meta nfproto`). Overwrites the register `with`.
    pub fn matches(self, with: Register) -> [Expression; 2] {
        let family = Expression::Meta {
            to: with,
            key: Meta::Family,
        };
        let equal = Expression::Compare {
            from: with,
            is: CompareOp::Equal,
            value: vec![self.family()],
        };
        [family, equal]
    }

    /// Loads a packet's source or destination address. The packet must be of this family.
    pub fn load(self, side: Side, to: Register) -> Expression {
        let (offset, length) = match (self, side) {
            (Self::V4, Side::Source) => (12, 4),
            (Self::V4, Side::Destination) => (16, 4),
            (Self::V6, Side::Source) => (8, 16),
            (Self::V6, Side::Destination) => (24, 16),
        };
        Expression::Payload {
            to,
            header: Header::Network,
            offset,
            length,
        }
    }
}

/// `4` or `6`, the suffix of set names.
impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "4",
            Self::V6 => "6",
        })
    }
}

/// A transport protocol that has ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Returns the IP protocol number.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

/// Kubernetes' spelling: `TCP`, `UDP`, `SCTP`.
impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Sctp => "SCTP",
        })
    }
}

/// A string that is not the name of a supported transport protocol.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unsupported protocol {0:?}: use TCP, UDP or SCTP")]
pub struct UnknownProtocol(String);

impl FromStr for Protocol {
    type Err = UnknownProtocol;

    /// Parses the name case-insensitively.
    fn from_str(text: &str) -> Result<Self, UnknownProtocol> {
        [Self::Tcp, Self::Udp, Self::Sctp]
            .into_iter()
            .find(|protocol| protocol.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| UnknownProtocol(text.to_owned()))
    }
}

/// An nftables data type of keys and values. The discriminants are the type IDs that `nft` uses to display them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Field {
    V4 = 7,
    V6 = 8,
    /// An IP protocol number.
    Protocol = 12,
    Port = 13,
    /// A 32-bit number in host byte order.
    Number = 19,
    /// An interface index, whose value is a [`Value::Number`].
    Interface = 20,
}

impl Field {
    /// Returns the size of a value, in bytes.
    pub const fn bytes(self) -> u32 {
        match self {
            Self::V4 | Self::Number | Self::Interface => 4,
            Self::V6 => 16,
            Self::Protocol => 1,
            Self::Port => 2,
        }
    }
}

/// A value of a [`Field`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value {
    Address(IpAddr),
    Protocol(Protocol),
    Port(u16),
    Number(u32),
}

impl Value {
    /// Encodes the value as packets and registers hold it.
    pub fn bytes(self) -> Vec<u8> {
        join(&[self])
    }
}

/// Encodes a concatenation: each value is padded to a multiple of four bytes. A single value is not padded.
pub fn join(values: &[Value]) -> Vec<u8> {
    let mut out = Vec::with_capacity(values.len() * 4 + 24);
    for value in values {
        match value {
            Value::Address(IpAddr::V4(address)) => out.extend_from_slice(&address.octets()),
            Value::Address(IpAddr::V6(address)) => out.extend_from_slice(&address.octets()),
            Value::Protocol(protocol) => out.push(protocol.number()),
            Value::Port(port) => out.extend_from_slice(&port.to_be_bytes()),
            Value::Number(number) => out.extend_from_slice(&number.to_ne_bytes()),
        }
        if values.len() > 1 {
            out.resize(out.len().next_multiple_of(4), 0);
        }
    }
    out
}

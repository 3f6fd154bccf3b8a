//! Common nftables expression sequences: comparisons, conntrack state, local addresses, ports and hop limits.

use crate::address::Version;
use crate::expression::{CompareOp, ConntrackKey, Expression, Header, Meta, Register, Side};

/// Bits of [`ConntrackKey::State`].
pub const ESTABLISHED: u32 = 2;
pub const RELATED: u32 = 4;
pub const NEW: u32 = 8;

/// Bit of [`ConntrackKey::Status`]: the connection's destination was translated (DNAT).
pub const REDIRECTED: u32 = 32;

/// Matches if the register starts with these bytes.
pub fn equals(from: Register, value: impl Into<Vec<u8>>) -> Expression {
    Expression::Compare {
        from,
        is: CompareOp::Equal,
        value: value.into(),
    }
}

/// Matches if the register does not start with these bytes.
pub fn unequal(from: Register, value: impl Into<Vec<u8>>) -> Expression {
    Expression::Compare {
        from,
        is: CompareOp::Unequal,
        value: value.into(),
    }
}

/// Applies a bitwise AND to a register.
pub fn mask(register: Register, mask: impl Into<Vec<u8>>) -> Expression {
    let mask = mask.into();
    Expression::Bitwise {
        from: register,
        to: register,
        flip: vec![0; mask.len()],
        mask,
    }
}

/// Matches if any of these conntrack bits is set.
pub fn tracked(key: ConntrackKey, bits: u32, with: Register) -> [Expression; 3] {
    [
        Expression::Conntrack { to: with, key },
        mask(with, bits.to_ne_bytes()),
        unequal(with, 0_u32.to_ne_bytes()),
    ]
}

/// Matches if the packet's source or destination is a local address.
pub fn is_own(of: Side, with: Register) -> [Expression; 2] {
    // RTN_LOCAL
    [
        Expression::AddressKind { to: with, of },
        equals(with, 2_u32.to_ne_bytes()),
    ]
}

/// Loads the IP protocol number and the destination port into two consecutive registers.
pub fn load_port(to: Register) -> [Expression; 2] {
    let protocol = Expression::Meta {
        to,
        key: Meta::Protocol,
    };
    [protocol, load_destination_port(to.after(1))]
}

/// Loads the destination port.
pub fn load_destination_port(to: Register) -> Expression {
    Expression::Payload {
        to,
        header: Header::Transport,
        offset: 2,
        length: 2,
    }
}

/// Offsets in the IPv4 and IPv6 headers, in bytes.
const TTL_OFFSET: u32 = 8;
const CHECKSUM_OFFSET: u32 = 10;
const HOP_LIMIT_OFFSET: u32 = 7;

fn load_ip_header(to: Register, offset: u32, length: u32) -> Expression {
    Expression::Payload {
        to,
        header: Header::Network,
        offset,
        length,
    }
}

/// Matches an IPv4 TTL or IPv6 hop limit. The packet must be of this family.
pub fn has_hop_limit(version: Version, hops: u8, with: Register) -> [Expression; 2] {
    let offset = match version {
        Version::V4 => TTL_OFFSET,
        Version::V6 => HOP_LIMIT_OFFSET,
    };
    [load_ip_header(with, offset, 1), equals(with, [hops])]
}

/// Sets the IPv4 TTL or IPv6 hop limit. The packet must be of this family.
pub fn set_hop_limit(version: Version, hops: u8, with: Register) -> Vec<Expression> {
    let write = |offset: u32, length: u32, checksum_offset: Option<u32>| Expression::SetPayload {
        from: with,
        header: Header::Network,
        offset,
        length,
        checksum_offset,
    };
    match version {
        // The checksum is updated in 16-bit words, so the protocol number after the TTL is written back too.
        Version::V4 => vec![
            load_ip_header(with, TTL_OFFSET, 2),
            Expression::Bitwise {
                from: with,
                to: with,
                mask: vec![0, u8::MAX],
                flip: vec![hops, 0],
            },
            write(TTL_OFFSET, 2, Some(CHECKSUM_OFFSET)),
        ],
        Version::V6 => vec![
            Expression::Load {
                to: with,
                value: vec![hops],
            },
            write(HOP_LIMIT_OFFSET, 1, None),
        ],
    }
}

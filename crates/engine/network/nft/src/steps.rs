//! Common nftables expression sequences: comparisons, conntrack state, local addresses and ports.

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
    let port = Expression::Payload {
        to: to.after(1),
        header: Header::Transport,
        offset: 2,
        length: 2,
    };
    [protocol, port]
}

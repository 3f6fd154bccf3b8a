//! The content of a frame: a postcard [`Message`], followed by its payload.
//!
//! Variants are numbered by position, so a new one goes last. A member ignores those that it does not know.

use std::net::SocketAddr;

use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Message {
    /// A packet of the session's own QUIC connection.
    Quic,
    Datagram {
        channel: u8,
    },
    /// A probe, with padding as its payload. `to` is its destination, unless it is relayed.
    Ping {
        nonce: u64,
        to: Option<SocketAddr>,
    },
    /// The response to a probe, with the source and destination that the probe had on arrival.
    Pong {
        nonce: u64,
        from: Option<SocketAddr>,
        to: Option<SocketAddr>,
    },
    /// A part of a message that exceeds the MTU of one hop.
    Fragment(Fragment),
    /// A request for an [`Message::Offer`].
    Lookup {
        peer: MemberId,
    },
    /// An offer to relay to `peer`.
    Offer {
        peer: MemberId,
    },
    /// A packet on its way to a relay.
    Forward {
        to: MemberId,
        cargo: Cargo,
    },
    /// A packet on its way from a relay.
    Deliver {
        from: MemberId,
        cargo: Cargo,
    },
    /// A request to send through the relay that delivered it.
    UseRelay,
    /// A step of hole punching, with the sender's possible addresses, and padding as its payload.
    Punch {
        step: u8,
        addresses: Vec<SocketAddr>,
    },
    /// See [`super::heartbeat`].
    Heartbeat {
        /// `None` in a keep-alive.
        kind: Option<HeartbeatKind>,
        /// The time on the sender's clock.
        sent_ms: u64,
        echo: Option<Echo>,
    },
}

/// The payload of a [`Message::Heartbeat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HeartbeatKind {
    Gossip,
    Raft,
}

/// The confirmation of the peer's last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Echo {
    /// Its `sent_ms`.
    pub sent_ms: u64,
    /// The time since its arrival.
    pub held_ms: u64,
}

/// The kind of a relayed packet. The relay has no key to any of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cargo {
    /// A QUIC packet of a connection that has no session yet. The dialler chooses the number.
    Handshake { circuit: u64 },
    /// A frame of the session between the two ends.
    Frame(Priority),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Priority {
    /// QUIC packets, which have their own congestion control, and the router's messages.
    Normal,
    /// Datagrams, which pass a shaper on each hop.
    Bulk,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fragment {
    pub message: u32,
    pub index: u8,
    pub count: u8,
}

impl Cargo {
    pub(crate) fn priority(self) -> Priority {
        match self {
            Self::Handshake { .. } => Priority::Normal,
            Self::Frame(priority) => priority,
        }
    }
}

impl Message {
    pub(crate) fn encode(&self, payload: &[u8]) -> Vec<u8> {
        let buffer = Vec::with_capacity(48 + payload.len());
        let mut content = postcard::to_extend(self, buffer).expect("postcard encodes every message");
        content.extend_from_slice(payload);
        content
    }

    pub(crate) fn decode(content: &mut [u8]) -> Option<(Self, &mut [u8])> {
        let (message, payload) = postcard::take_from_bytes(content).ok()?;
        let start = content.len() - payload.len();
        Some((message, &mut content[start..]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encoding_is_stable() {
        let forward = Message::Forward {
            to: MemberId([9; 32]),
            cargo: Cargo::Frame(Priority::Bulk),
        };
        assert_eq!(forward.encode(b"x"), [&[7][..], &[9; 32], &[1, 1, b'x']].concat());
        let addresses = vec![SocketAddr::from(([192, 0, 2, 1], 5))];
        assert_eq!(
            Message::Punch { step: 3, addresses }.encode(&[]),
            [10, 3, 1, 0, 192, 0, 2, 1, 5]
        );
        let heartbeat = Message::Heartbeat {
            kind: Some(HeartbeatKind::Raft),
            sent_ms: 7,
            echo: Some(Echo { sent_ms: 8, held_ms: 9 }),
        };
        assert_eq!(heartbeat.encode(b"x"), [11, 1, 1, 7, 1, 8, 9, b'x']);
    }

    proptest! {
        #[test]
        fn arbitrary_content_is_rejected_or_round_trips(mut content in vec(prop_oneof![0u8..2, 0u8..12, any::<u8>()], 0..80)) {
            if let Some((message, payload)) = Message::decode(&mut content) {
                let mut again = message.encode(payload);
                prop_assert_eq!(Message::decode(&mut again), Some((message, payload)));
            }
        }
    }
}

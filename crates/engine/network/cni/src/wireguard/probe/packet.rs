//! Messages of the endpoint probes. Pure. Members of different releases must agree on them.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | [`MAGIC`], which is no message type of WireGuard |
//! | 2 | 0 for a request, 1 for an answer |
//! | 2 | The sender's pod MTU |
//! | 8 | The [`SenderId`] |
//! | 8 | The request's serial number |
//! | 32 | A MAC of the above and of the message's length |
//! | The rest | Padding |

use boringtun::x25519::{PublicKey, StaticSecret};

use crate::wireguard::Key;

/// The first bytes of every message.
pub(crate) const MAGIC: [u8; 4] = *b"egW1";
const HEADER_BYTES: usize = 24;
const DERIVATION: &str = "engenho 2027 WireGuard endpoint probe v1";

/// Identifies a sender to one receiver, without revealing its key.
pub(crate) type SenderId = [u8; 8];

/// A request or its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Message {
    pub is_answer: bool,
    pub mtu: u16,
    pub serial: u64,
}

/// The secret that two members share.
pub(crate) struct PairKey {
    secret: [u8; 32],
    own_id: SenderId,
    pub peer_id: SenderId,
}

/// Returns the sender that a datagram claims to have.
pub(crate) fn sender(datagram: &[u8]) -> Option<SenderId> {
    datagram.get(8..16)?.try_into().ok()
}

impl PairKey {
    pub(crate) fn new(private_key: Key, peer: Key) -> Self {
        let own = StaticSecret::from(private_key);
        let secret = blake3::derive_key(DERIVATION, own.diffie_hellman(&peer.into()).as_bytes());
        let id = |key: &Key| {
            let hash = blake3::keyed_hash(&secret, key);
            std::array::from_fn(|at| hash.as_bytes()[at])
        };
        Self {
            secret,
            own_id: id(PublicKey::from(&own).as_bytes()),
            peer_id: id(&peer),
        }
    }

    /// Returns the message, padded to `length` bytes.
    pub(crate) fn encode(&self, message: Message, length: usize) -> Vec<u8> {
        let length = length.max(HEADER_BYTES + blake3::OUT_LEN);
        let mut datagram = Vec::with_capacity(length);
        datagram.extend(MAGIC);
        datagram.extend(u16::from(message.is_answer).to_be_bytes());
        datagram.extend(message.mtu.to_be_bytes());
        datagram.extend(self.own_id);
        datagram.extend(message.serial.to_be_bytes());
        let mac = self.mac(&datagram, length);
        datagram.extend(mac.as_bytes());
        datagram.resize(length, 0);
        datagram
    }

    /// Returns the message, if the peer sent it with this length.
    pub(crate) fn decode(&self, datagram: &[u8]) -> Option<Message> {
        let (header, rest) = datagram.split_first_chunk::<HEADER_BYTES>()?;
        let mac = rest.first_chunk::<{ blake3::OUT_LEN }>()?;
        if sender(header)? != self.peer_id || self.mac(header, datagram.len()) != *mac {
            return None;
        }
        Some(Message {
            is_answer: header[4..6] != [0, 0],
            mtu: u16::from_be_bytes([header[6], header[7]]),
            serial: u64::from_be_bytes(*header.last_chunk()?),
        })
    }

    fn mac(&self, header: &[u8], length: usize) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.secret);
        hasher.update(header).update(&(length as u64).to_be_bytes()).finalize()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pair(own: u8, peer: u8) -> PairKey {
        PairKey::new([own; 32], PublicKey::from(&StaticSecret::from([peer; 32])).to_bytes())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn only_the_peer_accepts_a_message_and_only_unchanged(
            (is_answer, mtu, serial) in any::<(bool, u16, u64)>(),
            length in 56..2000usize,
            (at, flip) in (0..56usize, 1..=u8::MAX),
        ) {
            let message = Message { is_answer, mtu, serial };
            let sender = pair(8, 16);
            let receiver = pair(16, 8);
            let mut datagram = sender.encode(message, length);
            prop_assert_eq!(datagram.len(), length);
            prop_assert_eq!(receiver.decode(&datagram), Some(message));
            prop_assert_eq!(sender.decode(&datagram), None);
            prop_assert_eq!(pair(24, 8).decode(&datagram), None);
            prop_assert_eq!(receiver.decode(&datagram[..length - 1]), None);
            prop_assert_eq!(receiver.decode(&datagram[..at]), None);
            datagram[at] ^= flip;
            prop_assert_eq!(receiver.decode(&datagram), None);
        }
    }
}

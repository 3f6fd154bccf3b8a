//! ICMP and ICMPv6 messages of the path probes. Pure.
//!
//! A probe is an echo request whose data starts with [`PROBE`] and a [`Token`]. A hello starts with [`HELLO`] and the
//! sender's pod MTU. Members of different releases must agree on the hello.

use super::tracker::{BURST, Probe};

/// The first four bytes of an echo request's data.
pub(crate) const PROBE: [u8; 4] = *b"egP1";
pub(crate) const HELLO: [u8; 4] = *b"egH1";

/// Size of the ICMP header, in bytes.
pub(crate) const HEADER_BYTES: usize = 8;
/// Size of a small probe with its IP header, in bytes.
pub(crate) const SMALL_BYTES: u32 = 80;

/// The differences between ICMP and ICMPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Family {
    pub is_ipv6: bool,
    request: u8,
    pub reply: u8,
    pub time_exceeded: u8,
    ip_header_bytes: usize,
}

impl Family {
    /// Returns the constants of an IP family.
    pub(crate) const fn new(is_ipv6: bool) -> Self {
        let (request, reply, time_exceeded, ip_header_bytes) = if is_ipv6 { (128, 129, 3, 40) } else { (8, 0, 11, 20) };
        Self {
            is_ipv6,
            request,
            reply,
            time_exceeded,
            ip_header_bytes,
        }
    }

    /// Returns the payload of an IP packet.
    pub(crate) fn payload(self, packet: &[u8]) -> Option<&[u8]> {
        match self.is_ipv6 {
            true => packet.get(self.ip_header_bytes..),
            false => packet.get(usize::from(packet.first()? & 0xf) * 4..),
        }
    }
}

/// The identity of a probe, which its answer repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Token {
    /// A random number of the sending process.
    pub nonce: u32,
    /// The serial number of the path.
    pub path: u32,
    pub tick: u32,
    pub probe: Probe,
}

/// A message that was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message {
    Answer(Token),
    Hello { mtu: u32 },
}

/// Builds a probe that makes an IP packet of `bytes`.
pub(crate) fn probe(family: Family, token: Token, bytes: u32) -> Vec<u8> {
    let kind = match token.probe {
        Probe::Full(index) => u32::from(index),
        Probe::Small => 100,
        Probe::Fallback => 101,
        Probe::Host => 102,
    };
    let [nonce, path, tick, kind] = [token.nonce, token.path, token.tick, kind].map(u32::to_be_bytes);
    request(family, token.nonce, &[PROBE, nonce, path, tick, kind], bytes)
}

/// Builds a hello.
pub(crate) fn hello(family: Family, nonce: u32, mtu: u32) -> Vec<u8> {
    request(family, nonce, &[HELLO, mtu.to_be_bytes()], SMALL_BYTES)
}

fn request(family: Family, nonce: u32, words: &[[u8; 4]], bytes: u32) -> Vec<u8> {
    // With one identifier, all probes of a path share a conntrack entry.
    let [high, low, ..] = nonce.to_be_bytes();
    let mut message = vec![family.request, 0, 0, 0, high, low, 0, 0];
    message.extend(words.as_flattened());
    message.resize(bytes.max(SMALL_BYTES) as usize - family.ip_header_bytes, 0);
    // The kernel computes the checksum of ICMPv6. The padding adds nothing to it.
    if !family.is_ipv6 {
        let pairs = message[..HEADER_BYTES + words.len() * 4].chunks_exact(2);
        let mut sum: u32 = pairs.map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        while sum > 0xffff {
            sum = (sum >> 16) + (sum & 0xffff);
        }
        message[2..4].copy_from_slice(&(!sum).to_be_bytes()[2..]);
    }
    message
}

/// Parses an ICMP message, of which the first 128 bytes are enough.
pub(crate) fn parse(family: Family, message: &[u8]) -> Option<Message> {
    let (kind, data) = (*message.first()?, message.get(HEADER_BYTES..)?);
    if kind == family.request {
        let [mtu] = words(data.strip_prefix(&HELLO)?)?;
        return Some(Message::Hello { mtu });
    }
    let token = if kind == family.time_exceeded {
        token(family.payload(data)?.get(HEADER_BYTES..)?).filter(|token| token.probe == Probe::Fallback)
    } else {
        token(data).filter(|_| kind == family.reply)
    };
    token.map(Message::Answer)
}

fn token(data: &[u8]) -> Option<Token> {
    let [nonce, path, tick, kind] = words(data.strip_prefix(&PROBE)?)?;
    let probe = match kind {
        100 => Probe::Small,
        101 => Probe::Fallback,
        102 => Probe::Host,
        index => Probe::Full(u8::try_from(index).ok().filter(|index| *index < BURST)?),
    };
    Some(Token {
        nonce,
        path,
        tick,
        probe,
    })
}

fn words<const N: usize>(data: &[u8]) -> Option<[u32; N]> {
    let words: &[[u8; 4]; N] = data.as_chunks().0.first_chunk()?;
    Some(words.map(u32::from_be_bytes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn answers_repeat_the_token(is_ipv6: bool, nonce: u32, path: u32, tick: u32, bytes in SMALL_BYTES..9000) {
            let family = Family::new(is_ipv6);
            for kind in [Probe::Full(BURST - 1), Probe::Small, Probe::Host, Probe::Fallback] {
                let token = Token { nonce, path, tick, probe: kind };
                let mut sent = probe(family, token, bytes);
                prop_assert_eq!(sent.len() + family.ip_header_bytes, bytes as usize);
                let sum: u32 = sent.iter().zip([256, 1].iter().cycle()).map(|(a, b)| u32::from(*a) * b).sum();
                prop_assert!(is_ipv6 || sum.is_multiple_of(0xffff));
                prop_assert_eq!(parse(family, &sent), None);

                let mut expired = vec![family.time_exceeded; HEADER_BYTES];
                expired.resize(HEADER_BYTES + family.ip_header_bytes, 0x45);
                expired.extend(&sent);
                let answer = Some(Message::Answer(token));
                prop_assert_eq!(parse(family, &expired), answer.filter(|_| kind == Probe::Fallback));
                sent[0] = family.reply;
                prop_assert_eq!(parse(family, &sent), answer);
            }
            prop_assert_eq!(parse(family, &hello(family, nonce, bytes)), Some(Message::Hello { mtu: bytes }));
        }

        #[test]
        fn truncated_answers_are_ignored(is_ipv6: bool, nonce: u32, length in 0_usize..60, rest: Vec<u8>) {
            let (family, token) = (Family::new(is_ipv6), Token { nonce, path: 1, tick: 2, probe: Probe::Small });
            let mut reply = probe(family, token, 100);
            reply[0] = family.reply;
            reply.truncate(length);
            let is_whole = length >= HEADER_BYTES + 20;
            prop_assert_eq!(parse(family, &reply), is_whole.then_some(Message::Answer(token)));

            reply.extend(rest);
            if let Some(Message::Answer(Token { probe: Probe::Full(index), .. })) = parse(family, &reply) {
                prop_assert!(index < BURST);
            }
        }

        #[test]
        fn other_messages_are_ignored(is_ipv6: bool, kind in 0_u8..130, rest: Vec<u8>) {
            prop_assert_eq!(parse(Family::new(is_ipv6), &[&[kind], &rest[..]].concat()), None);
        }
    }
}

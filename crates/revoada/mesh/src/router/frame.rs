//! Frames: encrypted UDP packets that share the mesh's port with QUIC.
//!
//! A frame is a marker byte, a 64-bit session id, a 64-bit counter and a ChaCha20-Poly1305 ciphertext. The marker
//! lacks QUIC's fixed bit (RFC 9000, section 17), so the two cannot be confused.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

const MARKER: u8 = 1;
const HEADER_BYTES: usize = 17;
const TAG_BYTES: usize = 16;
/// Size of a frame beyond its content.
pub(super) const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;
/// Size of the replay window in 64-bit words. It exceeds the number of frames that two shapers can hold back.
const WINDOW_WORDS: u64 = 64;

/// The id in the frames that one session receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId([u8; 8]);

/// Returns true if the packet is not for QUIC.
pub(crate) fn is_frame(packet: &[u8]) -> bool {
    packet.first() == Some(&MARKER)
}

pub(super) fn session_of(frame: &[u8]) -> Option<SessionId> {
    Some(SessionId(*frame.get(1..)?.first_chunk()?))
}

/// The keys and counters of both directions of a session.
pub(super) struct Cipher {
    sending: (SessionId, LessSafeKey),
    receiving: (SessionId, LessSafeKey),
    sent: u64,
    window: ReplayWindow,
}

impl Cipher {
    /// Derives the keys from a secret that belongs to one connection.
    pub(crate) fn new(secret: &[u8; 32], is_dialler: bool) -> Self {
        let direction = |from_dialler: bool| {
            let derive = |purpose: u8| blake3::keyed_hash(secret, &[purpose, u8::from(from_dialler)]);
            let (id, key) = (derive(0), derive(1));
            let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_bytes()).expect("a hash has the size of a key");
            (
                SessionId(std::array::from_fn(|at| id.as_bytes()[at])),
                LessSafeKey::new(key),
            )
        };
        Self {
            sending: direction(is_dialler),
            receiving: direction(!is_dialler),
            sent: 0,
            window: ReplayWindow::new(),
        }
    }

    pub(crate) fn id(&self) -> SessionId {
        self.receiving.0
    }

    pub(crate) fn seal(&mut self, content: &[u8]) -> Vec<u8> {
        self.sent += 1;
        let (id, key) = &self.sending;
        let mut frame = Vec::with_capacity(content.len() + OVERHEAD_BYTES);
        for part in [&[MARKER][..], &id.0, &self.sent.to_be_bytes(), content] {
            frame.extend_from_slice(part);
        }
        let (header, body) = frame.split_at_mut(HEADER_BYTES);
        let tag = key.seal_in_place_separate_tag(nonce(self.sent), Aad::from(header), body);
        frame.extend_from_slice(tag.expect("a frame is far below the cipher's limit").as_ref());
        frame
    }

    /// Decrypts a frame in place. Returns `None` if it is forged, damaged or replayed.
    pub(crate) fn open<'a>(&mut self, frame: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let (header, body) = frame.split_at_mut_checked(HEADER_BYTES)?;
        let (counter, key) = (u64::from_be_bytes(*header.last_chunk()?), &self.receiving.1);
        let content = key.open_in_place(nonce(counter), Aad::from(header), body).ok()?;
        self.window.insert(counter).then_some(content)
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// The recently received counters, as a ring of bitmaps.
struct ReplayWindow {
    newest_word: u64,
    words: [u64; WINDOW_WORDS as usize],
}

impl ReplayWindow {
    fn new() -> Self {
        Self {
            newest_word: 0,
            words: [0; _],
        }
    }

    /// Returns false if the counter was seen before, or is too old to tell.
    fn insert(&mut self, counter: u64) -> bool {
        let (word, bit) = (counter / 64, 1 << (counter % 64));
        if word + WINDOW_WORDS <= self.newest_word {
            return false;
        }
        for skipped in (self.newest_word + 1..=word).take(self.words.len()) {
            self.words[(skipped % WINDOW_WORDS) as usize] = 0;
        }
        self.newest_word = self.newest_word.max(word);
        let bits = &mut self.words[(word % WINDOW_WORDS) as usize];
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frame_opens_once_unchanged_and_only_at_the_other_end(
            secret: [u8; 32], content in vec(any::<u8>(), 0..64), at: prop::sample::Index, xor in 1u8..,
        ) {
            let (mut sender, mut receiver) = (Cipher::new(&secret, true), Cipher::new(&secret, false));
            let frame = sender.seal(&content);
            prop_assert_eq!(session_of(&frame), Some(receiver.id()));
            let (mut damaged, at) = (frame.clone(), at.index(frame.len()));
            damaged[at] ^= xor;
            let open = |cipher: &mut Cipher, frame: &[u8]| cipher.open(&mut frame.to_owned()).map(|content| content.to_vec());
            prop_assert_eq!(open(&mut receiver, &damaged), None);
            prop_assert_eq!(open(&mut receiver, &frame[..at]), None);
            prop_assert_eq!(open(&mut sender, &frame), None);
            prop_assert_eq!(open(&mut receiver, &frame), Some(content));
            prop_assert_eq!(open(&mut receiver, &frame), None);
        }

        #[test]
        fn replay_window_agrees_with_a_set(counters in vec((0u64..200, 0u64..2), 0..100)) {
            let (mut window, mut seen) = (ReplayWindow::new(), BTreeSet::<u64>::new());
            for (word, bit) in counters {
                let is_recent = seen.last().is_none_or(|newest| word + WINDOW_WORDS > newest / 64);
                prop_assert_eq!(window.insert(word * 64 + bit), seen.insert(word * 64 + bit) && is_recent);
            }
        }
    }
}

//! Splitting and reassembly of messages that exceed the MTU of one hop.

use std::collections::VecDeque;

use super::frame::OVERHEAD_BYTES;
use super::message::{Fragment, Message};

/// Maximum size of an encoded [`Message::Fragment`].
const HEADER_BYTES: usize = 8;
const PARTS_MAX: u8 = 9;
const PART_BYTES_MAX: usize = 1_500;
/// Maximum number of incomplete messages. The parts of one are sent together, so an older one has lost a part.
const INCOMPLETE_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Fragments {
    sent: u32,
    incomplete: VecDeque<(u32, Vec<Option<Vec<u8>>>)>,
}

impl Fragments {
    /// Splits `content` into messages whose frames have at most `mtu` bytes.
    pub(crate) fn split(&mut self, content: &[u8], mtu: usize) -> Vec<Vec<u8>> {
        self.sent = self.sent.wrapping_add(1);
        let count = content.len().div_ceil(mtu - OVERHEAD_BYTES - HEADER_BYTES);
        let parts = content.chunks(content.len().div_ceil(count));
        let (message, count) = (self.sent, count as u8);
        let encode = |(index, part)| Message::Fragment(Fragment { message, index, count }).encode(part);
        (0..count).zip(parts).map(encode).collect()
    }

    /// Stores a part, and returns its message if that is now complete.
    pub(crate) fn join(&mut self, fragment: Fragment, part: &[u8]) -> Option<Vec<u8>> {
        if fragment.count > PARTS_MAX || part.len() > PART_BYTES_MAX {
            return None;
        }
        let known = self.incomplete.iter().position(|(id, _)| *id == fragment.message);
        let at = known.unwrap_or_else(|| {
            self.incomplete.truncate(INCOMPLETE_MAX - 1);
            self.incomplete
                .push_front((fragment.message, vec![None; fragment.count.into()]));
            0
        });
        let parts = &mut self.incomplete[at].1;
        *parts.get_mut(usize::from(fragment.index))? = Some(part.to_vec());
        let content = parts.iter().map(Option::as_deref).collect::<Option<Vec<_>>>()?.concat();
        self.incomplete.remove(at);
        Some(content)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parts_fit_and_join_out_of_order_after_garbage(
            bytes in 1usize..9_400, mtu in 1_200usize..=1_452, first: prop::sample::Index,
            garbage in vec((0u32..8, 0u8..12, 0u8..12), 0..30),
        ) {
            let mut fragments = Fragments { sent: u32::MAX - 1, ..Fragments::default() };
            for (message, index, count) in garbage {
                fragments.join(Fragment { message, index, count }, b"x");
                prop_assert!(fragments.incomplete.len() <= INCOMPLETE_MAX);
            }
            let content: Vec<u8> = (0..251).cycle().take(bytes).collect();
            let (mut parts, mut joined) = (fragments.split(&content, mtu), Vec::new());
            let first = first.index(parts.len());
            parts.rotate_left(first);
            for mut part in parts {
                prop_assert!(part.len() + OVERHEAD_BYTES <= mtu);
                if let Some((Message::Fragment(fragment), payload)) = Message::decode(&mut part) {
                    joined.extend(fragments.join(fragment, payload));
                }
            }
            prop_assert_eq!(joined, [content]);
        }
    }
}

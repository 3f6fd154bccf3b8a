//! Framing: a big-endian 32-bit length, and that many bytes.

use std::io::Read;

use bytes::Bytes;

use crate::error::Error;

/// Sent in place of a length.
pub(crate) const HEARTBEAT: [u8; 4] = [0xff; 4];
/// The part of a frame that counts as progress: the content of one TLS record.
const PART_BYTES: usize = 16 << 10;

/// Returns the start of a frame of this length.
pub(crate) fn prefix(bytes: usize, bytes_max: usize) -> Result<[u8; 4], Error> {
    let length = i32::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
    length.map(i32::to_be_bytes).ok_or(Error::TooLarge { bytes, bytes_max })
}

/// Reads the next frame, or returns `None` for a heartbeat. Calls `on_progress` between the parts of a long frame.
pub(crate) fn read(
    stream: &mut impl Read,
    bytes_max: usize,
    on_progress: &mut dyn FnMut(),
) -> Result<Option<Bytes>, Error> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    if length == HEARTBEAT {
        return Ok(None);
    }
    let bytes = u32::from_be_bytes(length) as usize;
    prefix(bytes, bytes_max)?;
    let mut frame = vec![0; bytes];
    for (index, part) in frame.chunks_mut(PART_BYTES).enumerate() {
        if index > 0 {
            on_progress();
        }
        stream.read_exact(part)?;
    }
    Ok(Some(frame.into()))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_received_parts_of_a_frame_are_progress() {
        let start = [&HEARTBEAT.repeat(PART_BYTES)[..], &prefix(1 << 20, 1 << 20).unwrap()].concat();
        for parts in [0, 3] {
            let (stream, mut calls) = ([start.clone(), vec![7; parts * PART_BYTES + 1]].concat(), 0);
            let mut stream = &stream[..];
            while let Ok(frame) = read(&mut stream, 1 << 20, &mut || calls += 1) {
                assert_eq!(frame, None);
            }
            assert_eq!(calls, parts);
        }
    }

    proptest! {
        #[test]
        fn cut_stream_yields_exactly_its_complete_frames(
            frames in vec((vec(any::<u8>(), 0..=40), 0..3_usize), 0..8),
            cut in 0..300_usize,
        ) {
            let (mut stream, mut complete) = (Vec::new(), Vec::new());
            for (frame, heartbeats) in frames {
                stream.extend([&HEARTBEAT.repeat(heartbeats)[..], &prefix(frame.len(), 40).unwrap(), &frame].concat());
                complete.extend((stream.len() <= cut).then_some(frame));
            }
            let mut stream = &stream[..cut.min(stream.len())];
            prop_assert_eq!(std::iter::from_fn(|| read(&mut stream, 40, &mut || ()).ok()).flatten().collect::<Vec<_>>(), complete);
        }

        #[test]
        fn long_frame_is_refused_before_its_body(length in 41..u32::MAX) {
            let is_refused = matches!(read(&mut &length.to_be_bytes()[..], 40, &mut || ()), Err(Error::TooLarge { .. }));
            prop_assert!(is_refused);
        }
    }
}

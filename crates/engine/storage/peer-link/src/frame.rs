//! Framing: a big-endian 32-bit length, and that many bytes.

use std::io::Read;

use bytes::Bytes;

use crate::error::Error;

/// Sent in place of a length.
pub(crate) const HEARTBEAT: [u8; 4] = [0xff; 4];

/// Returns the start of a frame of this length.
pub(crate) fn prefix(bytes: usize, bytes_max: usize) -> Result<[u8; 4], Error> {
    let length = i32::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
    length.map(i32::to_be_bytes).ok_or(Error::TooLarge { bytes, bytes_max })
}

/// Reads the next frame, and skips heartbeats.
pub(crate) fn read(stream: &mut impl Read, bytes_max: usize) -> Result<Bytes, Error> {
    let mut length = HEARTBEAT;
    while length == HEARTBEAT {
        stream.read_exact(&mut length)?;
    }
    let bytes = u32::from_be_bytes(length) as usize;
    prefix(bytes, bytes_max)?;
    let mut frame = vec![0; bytes];
    stream.read_exact(&mut frame)?;
    Ok(frame.into())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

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
            prop_assert_eq!(std::iter::from_fn(|| read(&mut stream, 40).ok()).collect::<Vec<_>>(), complete);
        }

        #[test]
        fn long_frame_is_refused_before_its_body(length in 41..u32::MAX) {
            let is_refused = matches!(read(&mut &length.to_be_bytes()[..], 40), Err(Error::TooLarge { .. }));
            prop_assert!(is_refused);
        }
    }
}

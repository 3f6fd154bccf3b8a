//! Fuzzes the SPDY decoder of exec, attach and port-forward. The frames must not depend on how the input is chunked.
#![no_main]

use bytes::{Bytes, BytesMut};
use engenho_cri::spdy::{Decoder, Frame, Malformed};
use libfuzzer_sys::fuzz_target;

/// Maximum number of chunks. More would only slow down the run.
const PIECES_MAX: usize = 64;

/// Decodes `bytes` in chunks of `step`, up to the first malformed frame. Joins the parts of a split data frame.
fn frames(bytes: &[u8], step: usize) -> (Vec<Frame>, Option<Malformed>) {
    let (mut decoder, mut received) = (Decoder::default(), BytesMut::new());
    let mut frames: Vec<Frame> = Vec::new();
    for piece in bytes.chunks(step) {
        received.extend_from_slice(piece);
        loop {
            let frame = match decoder.next(&mut received) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(problem) => return (frames, Some(problem)),
            };
            match (frames.last_mut(), frame) {
                (
                    Some(Frame::Data {
                        stream,
                        data,
                        end: end @ false,
                    }),
                    Frame::Data {
                        stream: next,
                        data: more,
                        end: last,
                    },
                ) if *stream == next => {
                    *data = Bytes::from([&data[..], &more[..]].concat());
                    *end = last;
                }
                (_, frame) => frames.push(frame),
            }
        }
    }
    (frames, None)
}

fuzz_target!(|input: (u8, &[u8])| {
    let (step, bytes) = input;
    let step = usize::from(step).max(bytes.len() / PIECES_MAX).max(1);
    assert_eq!(frames(bytes, step), frames(bytes, bytes.len().max(1)));
});

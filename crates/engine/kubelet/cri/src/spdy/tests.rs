//! Tests of the SPDY frame codec.

use proptest::prelude::*;

use super::*;

fn frame(kind: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    control(kind, payload.len(), &mut out);
    out.put_slice(payload);
    out.to_vec()
}

/// Decodes input that arrives in the given pieces, joining consecutive data of the same stream.
fn frames<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Frame>, Malformed> {
    let (mut decoder, mut received, mut frames) = (Decoder::default(), BytesMut::new(), Vec::new());
    for piece in pieces {
        received.extend_from_slice(piece);
        while let Some(frame) = decoder.next(&mut received)? {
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
                    *data = [&data[..], &more[..]].concat().into();
                    *end = last;
                }
                (_, frame) => frames.push(frame),
            }
        }
    }
    Ok(frames)
}

/// Returns one frame of each type, encoded and decoded.
fn conversation() -> (Vec<u8>, Vec<Frame>) {
    let (mut encoder, mut out) = (Encoder::default(), BytesMut::new());
    encoder.open(3, &[("streamtype", "data"), ("port", "80")], &mut out);
    encoder.accept(3, &mut out);
    data(3, b"hello ", false, &mut out);
    data(3, b"world", true, &mut out);
    data(5, b"", true, &mut out);
    window(0, 1000, &mut out);
    ping(2, &mut out);
    // A SETTINGS frame.
    out.extend_from_slice(&frame(4, &[0, 0, 0, 0]));
    encoder.open(7, &[], &mut out);
    reset(7, Reason::Cancel, &mut out);
    go_away(7, &mut out);
    let expected = vec![
        Frame::Opened {
            stream: 3,
            headers: Headers::from([("streamtype", "data"), ("port", "80")]),
            end: false,
        },
        Frame::Accepted { stream: 3 },
        Frame::Data {
            stream: 3,
            data: Bytes::from_static(b"hello world"),
            end: true,
        },
        Frame::Data {
            stream: 5,
            data: Bytes::new(),
            end: true,
        },
        Frame::Ping { id: 2 },
        Frame::Opened {
            stream: 7,
            headers: Headers::default(),
            end: false,
        },
        Frame::Reset { stream: 7 },
        Frame::GoAway,
    ];
    (out.to_vec(), expected)
}

#[test]
fn malformed_frames_are_rejected() {
    let one = |bytes: &[u8]| frames([bytes]);
    assert_eq!(one(&[0x80, 2, 0, 1, 0, 0, 0, 0]), Err(Malformed::Version(2)));
    let long = [0x80, 3, 0, 1, 0, 0xff, 0, 0];
    assert_eq!(one(&long), Err(Malformed::TooLong(0x00ff_0000)));
    assert_eq!(one(&frame(PING, &[1])), Err(Malformed::Short(PING)));
    assert_eq!(one(&frame(SYN_STREAM, &[0; 9])), Err(Malformed::Short(SYN_STREAM)));
}

#[test]
fn headers_are_a_zlib_stream_of_stored_blocks() {
    let (mut encoder, mut out) = (Encoder::default(), BytesMut::new());
    encoder.open(1, &[("streamtype", "error")], &mut out);
    let first = out.split();
    // Frame, zlib header, one block of 27 bytes, an empty block.
    assert_eq!(first[..8], [0x80, 3, 0, 1, 0, 0, 0, 49]);
    assert_eq!(first[18..25], [0x78, 0x01, 0, 27, 0, 0xe4, 0xff]);
    assert_eq!(first[25..52], *b"\0\0\0\x01\0\0\0\x0astreamtype\0\0\0\x05error");
    assert_eq!(first[52..], [0, 0, 0, 0xff, 0xff]);
    encoder.open(3, &[], &mut out);
    let second = &out[18..23];
    assert_eq!(second, [0, 4, 0, 0xfb, 0xff], "the zlib header is written only once");
}

proptest! {
    #[test]
    fn decoding_is_independent_of_chunk_boundaries(cuts in proptest::collection::vec(0..400usize, 0..40)) {
        let (bytes, expected) = conversation();
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
        cuts.extend([0, bytes.len()]);
        cuts.sort_unstable();
        let pieces = cuts.windows(2).map(|ends| &bytes[ends[0]..ends[1]]);
        prop_assert_eq!(frames(pieces), Ok(expected));
    }

    #[test]
    fn decoder_never_panics_on_arbitrary_input(bytes in proptest::collection::vec(any::<u8>(), 0..300), control in any::<bool>()) {
        let mut bytes = bytes;
        if control && bytes.len() > 8 {
            bytes[..2].copy_from_slice(&[0x80, 3]);
            bytes[2] = 0;
            bytes[3] %= 10;
            bytes[5..8].copy_from_slice(&[0, 0, 20]);
        }
        let _ = frames(bytes.chunks(7));
    }
}

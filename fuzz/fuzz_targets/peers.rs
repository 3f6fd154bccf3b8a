//! Fuzzes the peer-to-peer transfer protocol. Decoding must not panic, and no corrupt piece may pass verification.
#![no_main]

use engenho_peers::testing::{read_messages, send_piece};
use libfuzzer_sys::fuzz_target;

/// Maximum blob size: three pieces.
const BLOB_BYTES_MAX: u32 = 3 << 19;

/// Blob size, bytes to overwrite in its last piece, number of bytes to truncate, and a stream to decode.
type Input<'a> = (u32, Vec<(u32, u8)>, u16, &'a [u8]);

fuzz_target!(|input: Input<'_>| {
    let (size, changes, cut, stream) = input;
    let blob = vec![7; (size % BLOB_BYTES_MAX + 1) as usize];
    let change = |piece: &mut Vec<u8>| {
        let bytes = piece.len();
        for (at, byte) in changes {
            piece[at as usize % bytes] = byte;
        }
        piece.truncate(bytes.saturating_sub(cut.into()));
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.unwrap().block_on(async {
        read_messages(stream).await;
        read_messages(&[&(stream.len() as u32).to_be_bytes(), stream].concat()).await;
        send_piece(&blob, change).await;
    });
});

//! What reads the bytes of other members, for the fuzzer. Both want a runtime with timers.

use bao_tree::blake3;
use bao_tree::io::outboard::PreOrderMemOutboard;
use bao_tree::io::sync::encode_ranges_validated;
use iroh_blobs::store::IROH_BLOCK_SIZE;

use crate::Binary;
use crate::shelf::{Piece, chunks};
use crate::wire::{self, Ask, Holdings, Named, PIECE_BYTES};

/// Reads a stream as each question and answer that there is.
pub async fn read_messages(stream: &[u8]) {
    let _ = wire::read::<Ask>(&mut { stream }).await;
    let _ = wire::read::<Option<Named>>(&mut { stream }).await;
    let _ = wire::read::<Holdings>(&mut { stream }).await;
    let _ = wire::read::<Binary>(&mut { stream }).await;
}

/// Sends the last piece of a blob that is not empty by way of `change`.
///
/// # Panics
///
/// If other bytes than the blob's are taken for it, or an unchanged piece is not.
pub async fn send_piece(blob: &[u8], change: impl FnOnce(&mut Vec<u8>)) {
    let size = blob.len() as u64;
    let (number, mut encoded) = ((size - 1) / PIECE_BYTES, size.to_le_bytes().to_vec());
    let outboard = PreOrderMemOutboard::create(blob, IROH_BLOCK_SIZE);
    assert!(encode_ranges_validated(blob, &outboard, &chunks(number), &mut encoded).is_ok());
    let mut sent = encoded.clone();
    change(&mut sent);
    let is_changed = sent != encoded;
    match Piece::verify(blake3::hash(blob).into(), size, number, sent.into()).await {
        Ok(piece) => assert!(piece.bytes == blob[(number * PIECE_BYTES) as usize..]),
        Err(_) => assert!(is_changed),
    }
}

//! Fuzzing entry points for the decoders of peer input. Both need a Tokio runtime with timers.

use bao_tree::blake3;
use bao_tree::io::outboard::PreOrderMemOutboard;
use bao_tree::io::sync::encode_ranges_validated;
use iroh_blobs::store::IROH_BLOCK_SIZE;

use crate::Binary;
use crate::piece_store::{Piece, chunks};
use crate::wire::{self, BlobAvailability, ImageInfo, PIECE_BYTES, Request};

/// Decodes `stream` as each request and response type.
pub async fn read_messages(stream: &[u8]) {
    let _ = wire::read::<Request>(&mut { stream }).await;
    let _ = wire::read::<Option<ImageInfo>>(&mut { stream }).await;
    let _ = wire::read::<BlobAvailability>(&mut { stream }).await;
    let _ = wire::read::<Binary>(&mut { stream }).await;
}

/// Encodes the last piece of a non-empty blob, applies `change`, and verifies the result.
///
/// # Panics
///
/// Panics if verification accepts wrong bytes or rejects an unchanged piece.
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

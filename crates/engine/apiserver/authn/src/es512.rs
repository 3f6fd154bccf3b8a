//! Verification of ECDSA signatures on P-521 with SHA-512, which ring lacks.

use p521::ecdsa::signature::Verifier as _;
use p521::ecdsa::{Signature, VerifyingKey};

/// Returns whether `signature`, which is `r` and then `s`, is that of `message` under the SEC 1 `point`.
pub(crate) fn verifies(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let verified =
        VerifyingKey::from_sec1_bytes(point).and_then(|key| key.verify(message, &Signature::from_slice(signature)?));
    verified.is_ok()
}

//! The normal form of projected PEM files: blocks without headers, and nothing between them.

use pem::{EncodeConfig, LineEnding, Pem};

pub(super) fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(
        &Pem::new(label, der),
        EncodeConfig::new().set_line_ending(LineEnding::LF),
    )
}

/// Returns each certificate of a text in the normal form. It uses the API server's parser, so that a pod gets exactly the
/// blocks that were validated.
pub(super) fn certificates(text: &str) -> impl Iterator<Item = String> {
    let blocks = engenho_validation::pem::blocks(text.as_bytes());
    blocks.into_iter().map(|block| encode("CERTIFICATE", &block.bytes))
}

//! restic's encrypted JSON files, for those that rustic_core does not read or write for us.

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

const NONCE_BYTES: usize = 16;
/// First byte of a compressed document.
const COMPRESSED: u8 = 2;
const DOCUMENT_BYTES_MAX: usize = 4 << 20;

fn cipher(key: &MasterKey) -> Aes256CtrPoly1305Aes {
    let key: Key = key
        .encrypt
        .iter()
        .chain(&key.mac.k)
        .chain(&key.mac.r)
        .copied()
        .collect();
    Aes256CtrPoly1305Aes::new(&key)
}

pub(crate) fn encrypt(key: &MasterKey, document: &impl Serialize) -> Result<Bytes> {
    let (verb, mut nonce) = ("encrypt a file", [0_u8; NONCE_BYTES]);
    getrandom::fill(&mut nonce).map_err(|error| Error::system(verb, error))?;
    let plain = serde_json::to_vec(document).map_err(|error| Error::system(verb, error))?;
    let sealed = cipher(key)
        .encrypt(&Nonce::from(nonce), plain.as_slice())
        .map_err(|error| Error::system(verb, error))?;
    Ok([nonce.as_slice(), sealed.as_slice()].concat().into())
}

/// Returns `None` for a damaged file.
pub(crate) fn decrypt<T: DeserializeOwned>(key: &MasterKey, file: &[u8]) -> Option<T> {
    let (nonce, sealed) = file.split_first_chunk::<NONCE_BYTES>()?;
    let mut plain = cipher(key).decrypt(&Nonce::from(*nonce), sealed).ok()?;
    if plain.first() == Some(&COMPRESSED) {
        plain = zstd::bulk::decompress(&plain[1..], DOCUMENT_BYTES_MAX).ok()?;
    }
    serde_json::from_slice(&plain).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_whole_file_decrypts(text in ".{0,40}", cut in any::<usize>()) {
            let key = MasterKey::new();
            let file = encrypt(&key, &text).unwrap();
            prop_assert_eq!(decrypt::<String>(&key, &file), Some(text));
            prop_assert_eq!(decrypt::<String>(&key, &file[..cut % file.len()]), None);
        }
    }
}

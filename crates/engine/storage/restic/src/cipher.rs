//! restic's encryption, for the files and blobs that rustic_core does not read or write for us.

use std::io::Read;

use aes256ctr_poly1305aes::aead::{Aead, AeadInPlace};
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, Result};

const NONCE_BYTES: usize = 16;
/// First byte of a compressed document.
const COMPRESSED: u8 = 2;
/// Size of the nonce and the MAC.
pub(crate) const OVERHEAD_BYTES: usize = 32;
/// Maximum size of a document or a blob after decompression.
pub(crate) const PLAIN_BYTES_MAX: usize = 2 << 30;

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

pub(crate) fn seal(key: &MasterKey, plain: &[u8]) -> Result<Bytes> {
    let (verb, mut nonce) = ("encrypt a file", [0_u8; NONCE_BYTES]);
    getrandom::fill(&mut nonce).map_err(|error| Error::system(verb, error))?;
    let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD_BYTES);
    sealed.extend_from_slice(&nonce);
    sealed.extend_from_slice(plain);
    let mac = cipher(key).encrypt_in_place_detached(&Nonce::from(nonce), &[], &mut sealed[NONCE_BYTES..]);
    sealed.extend_from_slice(&mac.map_err(|error| Error::system(verb, error))?);
    Ok(sealed.into())
}

/// Returns `None` for damaged data.
pub(crate) fn open(key: &MasterKey, sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, sealed) = sealed.split_first_chunk::<NONCE_BYTES>()?;
    cipher(key).decrypt(&Nonce::from(*nonce), sealed).ok()
}

/// Returns the same data under the key `to`, or `None` if it is damaged. It keeps its nonce, so that parts of several
/// conversions fit together. That nonce must not come from whoever is to be kept from `to`.
pub(crate) fn convert(from: &MasterKey, to: &MasterKey, sealed: &[u8]) -> Option<Bytes> {
    let nonce = sealed.first_chunk::<NONCE_BYTES>()?;
    let plain = open(from, sealed)?;
    let converted = cipher(to).encrypt(&Nonce::from(*nonce), plain.as_slice()).ok()?;
    Some([nonce.as_slice(), converted.as_slice()].concat().into())
}

pub(crate) fn encrypt(key: &MasterKey, document: &impl Serialize) -> Result<Bytes> {
    encrypt_compressed(key, document, None)
}

/// As [`encrypt`], with a level of zstd if the repository allows compression.
pub(crate) fn encrypt_compressed(key: &MasterKey, document: &impl Serialize, level: Option<i32>) -> Result<Bytes> {
    let verb = "encrypt a file";
    let mut plain = serde_json::to_vec(document).map_err(|error| Error::system(verb, error))?;
    if let Some(level) = level {
        plain = zstd::bulk::compress(&plain, level).map_err(|error| Error::system(verb, error))?;
        plain.insert(0, COMPRESSED);
    }
    seal(key, &plain)
}

/// Returns `None` for a damaged file.
pub(crate) fn decrypt<T: DeserializeOwned>(key: &MasterKey, file: &[u8]) -> Option<T> {
    decrypt_within(key, file, PLAIN_BYTES_MAX)
}

/// As [`decrypt`], for a file that must not decompress to more than `bytes_max`.
pub(crate) fn decrypt_within<T: DeserializeOwned>(key: &MasterKey, file: &[u8], bytes_max: usize) -> Option<T> {
    let mut plain = open(key, file)?;
    if let Some((&COMPRESSED, compressed)) = plain.split_first() {
        let mut document = Vec::new();
        let decoder = zstd::Decoder::with_buffer(compressed).ok()?;
        decoder.take(bytes_max as u64).read_to_end(&mut document).ok()?;
        plain = document;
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

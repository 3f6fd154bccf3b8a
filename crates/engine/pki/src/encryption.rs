//! Encryption at rest: authenticated encryption (AEAD) of values in the store.
//!
//! An encrypted value is `"ESEAL" 01 | key id (8) | salt (16) | ciphertext | tag (16)`. Each value has its own subkey,
//! `BLAKE3-derive-key("engenho encrypted value 1", secret (32) | salt)`. The cipher is ChaCha20-Poly1305 (RFC 8439) with
//! an all-zero nonce, which is safe because each subkey is used once. The header and the value's key in the store are
//! the associated data, so a ciphertext cannot be moved to another object.

use std::fmt;
use std::sync::Arc;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// Prefix of every encrypted value. The last byte is the format version.
pub const MAGIC: [u8; 6] = *b"ESEAL\x01";
/// Maximum size of a plaintext, in bytes.
pub const PLAINTEXT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of keys in a keyring.
pub const KEYS_MAX: usize = 64;

const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 16;
const HEADER_BYTES: usize = MAGIC.len() + ID_BYTES + SALT_BYTES;
const TAG_BYTES: usize = 16;
const ID_CONTEXT: &str = "engenho sealing key id 1";
const SUBKEY_CONTEXT: &str = "engenho sealed value 1";

/// Error encrypting or decrypting a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CipherError {
    /// The keyring is empty.
    #[error("no encryption key is available; only members with a replica have one")]
    NoKey,
    /// The value exceeds the size limit.
    #[error("a value of {bytes} bytes exceeds the limit of {PLAINTEXT_BYTES_MAX} bytes for encryption at rest")]
    TooLong {
        /// Size of the value.
        bytes: usize,
    },
    /// The value is not encrypted, or is truncated.
    #[error("malformed encrypted value: {reason}")]
    Format {
        /// Description of the failure.
        reason: &'static str,
    },
    /// The value was encrypted by a newer engenho.
    #[error(
        "the encrypted value has format version {version}, which this engenho does not support; upgrade this member"
    )]
    Version {
        /// Format version of the value.
        version: u8,
    },
    /// The key that encrypted the value is not in the keyring.
    #[error("the value was encrypted with key {id}, which this member does not have")]
    UnknownKey {
        /// ID of the missing key.
        id: String,
    },
    /// Authentication failed: the value was modified, or belongs to another store key.
    #[error("the encrypted value failed authentication: it was modified, or belongs to another object")]
    Tampered,
}

/// Error loading or adding encryption keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// The serialised keys are invalid.
    #[error("failed to parse the encryption keys: {reason}")]
    Read {
        /// Description of the failure. Never contains key material.
        reason: &'static str,
    },
    /// The keyring is full.
    #[error("there are more than {KEYS_MAX} encryption keys; remove keys that are no longer in use")]
    TooMany,
}

/// A 256-bit key for encryption at rest.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptionKey {
    id: [u8; ID_BYTES],
    secret: Zeroizing<[u8; 32]>,
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EncryptionKey").field(&self.id()).finish()
    }
}

impl EncryptionKey {
    /// Generates a key from the random bytes that `fill` provides.
    pub fn generate(fill: impl FnOnce(&mut [u8])) -> Self {
        let mut secret = Zeroizing::new([0u8; 32]);
        fill(&mut secret[..]);
        Self::new(secret)
    }

    fn new(secret: Zeroizing<[u8; 32]>) -> Self {
        let hash = blake3::derive_key(ID_CONTEXT, &secret[..]);
        let mut id = [0u8; ID_BYTES];
        id.copy_from_slice(&hash[..ID_BYTES]);
        Self { id, secret }
    }

    /// Returns the key ID in hexadecimal. The ID is not secret.
    pub fn id(&self) -> String {
        data_encoding::HEXLOWER.encode(&self.id)
    }

    fn subkey(&self, salt: &[u8]) -> Result<LessSafeKey, CipherError> {
        let mut hasher = blake3::Hasher::new_derive_key(SUBKEY_CONTEXT);
        hasher.update(&self.secret[..]).update(salt);
        let mut subkey = Zeroizing::new([0u8; 32]);
        hasher.finalize_xof().fill(&mut subkey[..]);
        // This fails only for a wrong key length.
        let key = UnboundKey::new(&CHACHA20_POLY1305, &subkey[..]).map_err(|_| CipherError::NoKey)?;
        Ok(LessSafeKey::new(key))
    }
}

/// A keyring, ordered oldest first. The newest key encrypts, and all keys decrypt.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EncryptionKeys {
    keys: Vec<EncryptionKey>,
}

/// JSON form of a keyring, with the keys in hexadecimal.
#[derive(Serialize, Deserialize)]
struct KeysJson {
    version: u32,
    keys: Vec<String>,
}

impl Drop for KeysJson {
    fn drop(&mut self) {
        self.keys.zeroize();
    }
}

impl EncryptionKeys {
    /// Creates an empty keyring.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a key and makes it the one that encrypts. A key that is already present becomes the newest.
    pub fn add(&mut self, key: EncryptionKey) -> Result<(), KeysError> {
        self.keys.retain(|k| k.id != key.id);
        if self.keys.len() >= KEYS_MAX {
            return Err(KeysError::TooMany);
        }
        self.keys.push(key);
        Ok(())
    }

    /// Returns a keyring with these keys followed by those of `newer`.
    pub fn followed_by(&self, newer: &Self) -> Result<Self, KeysError> {
        let mut all = self.clone();
        newer.keys.iter().try_for_each(|key| all.add(key.clone()))?;
        Ok(all)
    }

    /// Returns only the newest `count` keys.
    #[must_use]
    pub fn newest(&self, count: usize) -> Self {
        let keys = self.keys[self.keys.len().saturating_sub(count)..].to_vec();
        Self { keys }
    }

    /// Removes the key with this ID and returns true if it was present. Values encrypted with it become unreadable.
    pub fn remove(&mut self, id: &str) -> bool {
        let before = self.keys.len();
        self.keys.retain(|k| k.id() != id);
        self.keys.len() < before
    }

    /// Returns the key IDs, oldest first.
    pub fn ids(&self) -> Vec<String> {
        self.keys.iter().map(EncryptionKey::id).collect()
    }

    /// Returns true if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Serialises the keys. The result is secret: store it with [`crate::write_private`], and send it only to members
    /// with a replica.
    pub fn to_json(&self) -> Zeroizing<String> {
        let written = KeysJson {
            version: 1,
            keys: self
                .keys
                .iter()
                .map(|k| data_encoding::HEXLOWER.encode(&k.secret[..]))
                .collect(),
        };
        // Serialising numbers and strings cannot fail.
        Zeroizing::new(serde_json::to_string(&written).unwrap_or_default())
    }

    /// Parses the output of [`EncryptionKeys::to_json`].
    pub fn from_json(text: &str) -> Result<Self, KeysError> {
        let read = |reason| KeysError::Read { reason };
        let written: KeysJson =
            serde_json::from_str(text).map_err(|_| read("expected a JSON object with version and keys"))?;
        if written.version != 1 {
            return Err(read("unsupported version; upgrade this member"));
        }
        let mut keys = Self::new();
        for key in &written.keys {
            let bytes = data_encoding::HEXLOWER
                .decode(key.as_bytes())
                .map(Zeroizing::new)
                .map_err(|_| read("a key is not hexadecimal"))?;
            let secret: [u8; 32] = bytes
                .as_slice()
                .try_into()
                .map_err(|_| read("a key is not 32 bytes long"))?;
            keys.add(EncryptionKey::new(Zeroizing::new(secret)))?;
        }
        Ok(keys)
    }
}

/// Encrypts and decrypts stored values with a keyring.
#[derive(Clone)]
pub struct SecretEncryptor {
    keys: Arc<EncryptionKeys>,
    entropy: Arc<dyn Fn(&mut [u8]) + Send + Sync>,
}

impl fmt::Debug for SecretEncryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretEncryptor")
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

impl SecretEncryptor {
    /// Creates an encryptor that encrypts with the newest of `keys`. `entropy` fills a slice with random bytes, from
    /// the operating system or from the simulation.
    pub fn new(keys: impl Into<Arc<EncryptionKeys>>, entropy: Arc<dyn Fn(&mut [u8]) + Send + Sync>) -> Self {
        Self {
            keys: keys.into(),
            entropy,
        }
    }

    /// Returns true if a stored value has the prefix of an encrypted value.
    pub fn is_encrypted(value: &[u8]) -> bool {
        value.starts_with(&MAGIC[..MAGIC.len() - 1])
    }

    /// Encrypts `plaintext` for storage under `store_key`.
    pub fn encrypt(&self, store_key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, CipherError> {
        let key = self.keys.keys.last().ok_or(CipherError::NoKey)?;
        if plaintext.len() > PLAINTEXT_BYTES_MAX {
            return Err(CipherError::TooLong { bytes: plaintext.len() });
        }
        let mut salt = [0u8; SALT_BYTES];
        (self.entropy)(&mut salt);
        let mut out = Vec::with_capacity(HEADER_BYTES + plaintext.len() + TAG_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&key.id);
        out.extend_from_slice(&salt);
        let aad = associated(&out, store_key);
        out.extend_from_slice(plaintext);
        let tag = key
            .subkey(&salt)?
            .seal_in_place_separate_tag(nonce(), Aad::from(&aad), &mut out[HEADER_BYTES..])
            .map_err(|_| CipherError::TooLong { bytes: plaintext.len() })?;
        out.extend_from_slice(tag.as_ref());
        Ok(out)
    }

    /// Decrypts a value that was encrypted for the same `store_key`.
    pub fn decrypt(&self, store_key: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
        let version_at = MAGIC.len() - 1;
        if !Self::is_encrypted(encrypted) {
            return Err(CipherError::Format {
                reason: "the prefix is missing",
            });
        }
        match encrypted.get(version_at) {
            Some(version) if *version != MAGIC[version_at] => return Err(CipherError::Version { version: *version }),
            _ if encrypted.len() < HEADER_BYTES + TAG_BYTES => {
                return Err(CipherError::Format {
                    reason: "the value is truncated",
                });
            }
            _ => {}
        }
        if encrypted.len() > HEADER_BYTES + PLAINTEXT_BYTES_MAX + TAG_BYTES {
            return Err(CipherError::TooLong { bytes: encrypted.len() });
        }
        let (header, body) = encrypted.split_at(HEADER_BYTES);
        let id = &header[MAGIC.len()..MAGIC.len() + ID_BYTES];
        let salt = &header[MAGIC.len() + ID_BYTES..];
        let key = self
            .keys
            .keys
            .iter()
            .find(|k| k.id == id)
            .ok_or_else(|| CipherError::UnknownKey {
                id: data_encoding::HEXLOWER.encode(id),
            })?;
        let aad = associated(header, store_key);
        let mut buffer = body.to_vec();
        let length = key
            .subkey(salt)?
            .open_in_place(nonce(), Aad::from(&aad), &mut buffer)
            .map_err(|_| CipherError::Tampered)?
            .len();
        buffer.truncate(length);
        Ok(buffer)
    }

    /// Returns true if a value was not encrypted with the newest key, and should be re-encrypted.
    pub fn is_stale(&self, encrypted: &[u8]) -> bool {
        let id = encrypted.get(MAGIC.len()..MAGIC.len() + ID_BYTES);
        self.keys.keys.last().is_some_and(|k| Some(&k.id[..]) != id)
    }
}

fn associated(header: &[u8], store_key: &[u8]) -> Vec<u8> {
    // The header has a fixed length, so the concatenation is unambiguous.
    [header, store_key].concat()
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

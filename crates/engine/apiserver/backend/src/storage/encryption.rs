//! Encryption at rest. Values are encrypted before they are proposed, so the Raft log never holds their plaintext.

use std::sync::Arc;

use engenho_apimachinery::storage_key;

/// Failure to encrypt or decrypt a stored value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// No encryption key is available.
    #[error("no key for encryption at rest is available: {reason}")]
    NoKey {
        /// Human-readable cause.
        reason: String,
    },
    /// The ciphertext is corrupt, or was encrypted with a key that this member does not have.
    #[error("failed to decrypt stored value: {reason}")]
    Damaged {
        /// Human-readable cause.
        reason: String,
    },
}

/// Authenticated encryption (AEAD) of stored values, like upstream's storage transformer. The storage key is the
/// associated data, so a ciphertext cannot be moved to another object.
pub trait Encryptor: Send + Sync + 'static {
    /// Encrypts `plaintext` for the storage key `key`.
    fn seal(&self, key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError>;

    /// Decrypts the output of [`Encryptor::seal`] for the same `key`.
    fn open(&self, key: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError>;
    /// Returns whether `ciphertext` was encrypted with a key other than the current one.
    fn is_stale(&self, _ciphertext: &[u8]) -> bool {
        false
    }
}

/// Prefix of an encrypted value. No JSON document or protobuf envelope starts with it.
pub const MAGIC: &[u8; 8] = b"\x00engsl1\x00";

/// The resources that are encrypted at rest, and their cipher.
#[derive(Clone)]
pub struct EncryptionPolicy {
    /// The cipher.
    pub encryptor: Arc<dyn Encryptor>,
    /// Encrypted resources, as `secrets` or `resource.group`.
    pub resources: Vec<String>,
}

impl EncryptionPolicy {
    /// Returns a policy that encrypts Secrets.
    pub fn secrets(encryptor: Arc<dyn Encryptor>) -> Self {
        Self {
            encryptor,
            resources: vec!["secrets".into()],
        }
    }

    /// Returns the stored value of a JSON text that lacks its resourceVersion at the byte offset `splice`.
    pub fn seal(&self, key: &[u8], plaintext: &[u8], splice: u32) -> Result<Vec<u8>, EncryptionError> {
        let ciphertext = self.encryptor.seal(key, plaintext)?;
        Ok([&MAGIC[..], &splice.to_le_bytes(), &ciphertext].concat())
    }

    /// Returns whether a stored value has an old key, or should be encrypted and is not.
    pub fn is_stale(&self, key: &[u8], value: &[u8]) -> bool {
        if value.starts_with(MAGIC) {
            return split(value).is_some_and(|(_, ciphertext)| self.encryptor.is_stale(ciphertext));
        }
        let Some(segments) = str::from_utf8(key).ok().and_then(storage_key::parse) else {
            return false;
        };
        let is_it = |name: &String| {
            name.split_once('.').unwrap_or((name.as_str(), "core")) == (segments.plural, segments.group)
        };
        self.resources.iter().any(is_it)
    }
}

/// Returns the plaintext and the offset from which [`EncryptionPolicy::seal`] made a stored value.
pub fn open(encryptor: &dyn Encryptor, key: &[u8], value: &[u8]) -> Result<(Vec<u8>, u32), EncryptionError> {
    let (splice, ciphertext) = split(value).ok_or_else(|| EncryptionError::Damaged {
        reason: "it is truncated".to_owned(),
    })?;
    Ok((encryptor.open(key, ciphertext)?, splice))
}

/// Splits an encrypted value into its splice offset and its ciphertext.
fn split(value: &[u8]) -> Option<(u32, &[u8])> {
    let (splice, ciphertext) = value.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((u32::from_le_bytes(*splice), ciphertext))
}

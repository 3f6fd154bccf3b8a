//! Encryption at rest. Values are encrypted before they are proposed, so the Raft log never holds their plaintext.

use std::sync::Arc;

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
}

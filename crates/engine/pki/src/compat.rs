//! Deprecated aliases of renamed public items.

use crate::{CipherError, SecretEncryptor};

#[deprecated(since = "0.2.0", note = "renamed to `InsecureVerifier`")]
pub type AnyServer = crate::InsecureVerifier;

#[deprecated(since = "0.2.0", note = "renamed to `CipherError`")]
pub type SealerError = CipherError;

#[deprecated(since = "0.2.0", note = "renamed to `EncryptionKey`")]
pub type SealingKey = crate::EncryptionKey;

#[deprecated(since = "0.2.0", note = "renamed to `EncryptionKeys`")]
pub type SealingKeys = crate::EncryptionKeys;

#[deprecated(since = "0.2.0", note = "renamed to `SecretEncryptor`")]
pub type SecretSealer = SecretEncryptor;

#[deprecated(since = "0.2.0", note = "renamed to `private_file`")]
pub mod private {
    pub use crate::private_file::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `csr`")]
pub mod request {
    pub use crate::csr::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `encryption`")]
pub mod sealer {
    #[allow(deprecated)]
    pub use super::{SealerError, SealingKey, SealingKeys, SecretSealer};
    pub use crate::encryption::*;
}

impl SecretEncryptor {
    #[deprecated(since = "0.2.0", note = "renamed to `is_encrypted`")]
    pub fn is_sealed(value: &[u8]) -> bool {
        Self::is_encrypted(value)
    }

    #[deprecated(since = "0.2.0", note = "renamed to `encrypt`")]
    pub fn seal(&self, store_key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, CipherError> {
        self.encrypt(store_key, plaintext)
    }

    #[deprecated(since = "0.2.0", note = "renamed to `decrypt`")]
    pub fn open(&self, store_key: &[u8], encrypted: &[u8]) -> Result<Vec<u8>, CipherError> {
        self.decrypt(store_key, encrypted)
    }
}

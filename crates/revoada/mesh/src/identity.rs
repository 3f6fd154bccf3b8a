//! The member's key pair, used for TLS, beacon signatures and key derivation.

use std::fmt;

use ed25519_dalek::{Signer, SigningKey};
use revoada_core::MemberId;

/// This member's identity. Cheap to clone.
#[derive(Clone)]
pub struct Identity {
    id: MemberId,
    key: SigningKey,
}

impl Identity {
    /// Creates an identity from a signing key.
    pub fn new(key: SigningKey) -> Self {
        Self {
            id: MemberId(key.verifying_key().to_bytes()),
            key,
        }
    }

    /// Creates an identity from a 32-byte ed25519 secret (RFC 8032).
    pub fn from_secret(secret: &[u8; 32]) -> Self {
        Self::new(SigningKey::from_bytes(secret))
    }

    /// Returns the public key.
    pub fn id(&self) -> MemberId {
        self.id
    }

    pub(crate) fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.key.sign(message).to_bytes()
    }

    /// Derives a secret for one purpose. It is stable across restarts.
    pub(crate) fn derive(&self, purpose: &str) -> [u8; 32] {
        blake3::derive_key(purpose, self.key.as_bytes())
    }

    /// Returns the key in PKCS #8 version 1 (RFC 8410), the format that ring reads.
    pub(crate) fn pkcs8(&self) -> Vec<u8> {
        const PREFIX: [u8; 16] = [
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
        ];
        let mut der = PREFIX.to_vec();
        der.extend_from_slice(self.key.as_bytes());
        der
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.id.short())
    }
}

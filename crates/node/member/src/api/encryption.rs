//! Encryption at rest with the key store's current keys.

use std::sync::Arc;

use engenho_apiserver::{EncryptionError, EncryptionPolicy, Encryptor};
use engenho_pki::SecretEncryptor;
use revoada_core::env::Entropy;

use crate::keys::KeyStore;

struct CurrentKeys {
    key_store: Arc<KeyStore>,
    entropy: Arc<dyn Fn(&mut [u8]) + Send + Sync>,
}

/// Returns the policy that encrypts Secrets and `more`.
pub fn policy(key_store: Arc<KeyStore>, entropy: Arc<dyn Entropy>, more: Vec<String>) -> EncryptionPolicy {
    let entropy = Arc::new(move |out: &mut [u8]| entropy.fill(out));
    let mut policy = EncryptionPolicy::secrets(Arc::new(CurrentKeys { key_store, entropy }));
    policy.resources.extend(more);
    policy
}

impl CurrentKeys {
    fn sealer(&self) -> SecretEncryptor {
        let keys = self.key_store.keys().map(|opened| Arc::clone(&opened.sealing_keys));
        SecretEncryptor::new(keys.unwrap_or_default(), Arc::clone(&self.entropy))
    }
}

impl Encryptor for CurrentKeys {
    fn seal(&self, key: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        self.sealer()
            .encrypt(key, plaintext)
            .map_err(|error| EncryptionError::NoKey {
                reason: error.to_string(),
            })
    }

    fn open(&self, key: &[u8], sealed: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        self.sealer()
            .decrypt(key, sealed)
            .map_err(|error| EncryptionError::Damaged {
                reason: error.to_string(),
            })
    }

    fn is_stale(&self, sealed: &[u8]) -> bool {
        self.sealer().is_stale(sealed)
    }
}

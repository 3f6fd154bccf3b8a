//! Envelope encryption of a key file. A random data encryption key (DEK) encrypts the file, and a [`Provider`] wraps
//! the DEK with its key encryption key (KEK).
//!
//! The provider is called when the file is opened and when the KEK changes, never when the file is written.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod kms;
mod provider;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use data_encoding::BASE64;
use engenho_pki::{EncryptionKey, EncryptionKeys, SecretEncryptor};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub use self::provider::Provider;

/// Associated data of an encrypted file.
const CONTENT: &[u8] = b"key file";

/// A data key, wrapped by a provider. Binary values are base64-encoded.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WrappedKey {
    provider: Provider,
    key_id: String,
    ciphertext: String,
    annotations: BTreeMap<String, String>,
}

/// An encrypted file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Envelope {
    wrapped_key: WrappedKey,
    content: String,
}

impl Envelope {
    /// Parses an encrypted file. Returns `None` if the file is not one.
    pub fn parse(file: &[u8]) -> Option<Self> {
        serde_json::from_slice(file).ok()
    }

    /// Returns the provider that the file was written with.
    pub fn provider(&self) -> &Provider {
        &self.wrapped_key.provider
    }

    /// Decrypts the file, and returns its content and data key. `provider` may be the file's own provider at another
    /// path.
    pub fn open<'a>(&'a self, provider: &'a Provider) -> BoxFuture<'a, Result<(Zeroizing<Vec<u8>>, DataKey)>> {
        Box::pin(async move {
            let secret = provider.decrypt(&self.wrapped_key).await?;
            let secret = <[u8; 32]>::try_from(&secret[..])
                .map_err(|_| anyhow!("{provider} returned a data key that is not 32 bytes long"))?;
            let key = DataKey {
                secret: Zeroizing::new(secret),
                wrapped: self.wrapped_key.clone(),
            };
            let content = cipher(&key.secret)?.decrypt(CONTENT, &BASE64.decode(self.content.as_bytes())?);
            Ok((
                Zeroizing::new(content.context("failed to decrypt the file with its data key")?),
                key,
            ))
        })
    }
}

/// The data encryption key (DEK) of a file.
#[derive(Clone)]
pub struct DataKey {
    secret: Zeroizing<[u8; 32]>,
    wrapped: WrappedKey,
}

impl DataKey {
    /// Generates and wraps a key, and verifies that the provider can unwrap it again.
    pub fn generate(provider: &Provider) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let mut secret = Zeroizing::new([0; 32]);
            getrandom::fill(&mut secret[..]).map_err(|error| anyhow!("failed to get random bytes: {error}"))?;
            let wrapped = provider.encrypt(&secret).await?;
            anyhow::ensure!(
                provider.decrypt(&wrapped).await?[..] == secret[..],
                "{provider} returned a different data key from the one it encrypted"
            );
            Ok(Self { secret, wrapped })
        })
    }

    /// Returns the provider that wrapped this key.
    pub fn provider(&self) -> &Provider {
        &self.wrapped.provider
    }

    /// Returns true if the provider's KEK has changed since it wrapped this key.
    pub fn is_stale(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { Ok(self.provider().key_id().await? != self.wrapped.key_id) })
    }

    /// Encrypts `content` and returns the complete file.
    pub fn wrap(&self, content: &[u8]) -> Result<Vec<u8>> {
        let envelope = Envelope {
            wrapped_key: self.wrapped.clone(),
            content: BASE64.encode(&cipher(&self.secret)?.encrypt(CONTENT, content)?),
        };
        Ok(serde_json::to_vec(&envelope)?)
    }
}

/// Returns a cipher for a single message. The message's salt is generated here.
fn cipher(secret: &[u8; 32]) -> Result<SecretEncryptor> {
    let (mut keys, mut salt) = (EncryptionKeys::new(), [0; 32]);
    keys.add(EncryptionKey::generate(|out| out.copy_from_slice(secret)))?;
    getrandom::fill(&mut salt).map_err(|error| anyhow!("failed to get random bytes: {error}"))?;
    let fill = move |out: &mut [u8]| blake3::Hasher::new_keyed(&salt).finalize_xof().fill(out);
    Ok(SecretEncryptor::new(keys, Arc::new(fill)))
}

//! Envelope encryption of a key file. A random data key encrypts the file, and a [`Provider`] encrypts the data key.
//!
//! The provider is asked when the file is opened and when its own key changes, never when the file is written.

mod kms;
mod provider;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use data_encoding::BASE64;
use engenho_pki::{SealingKey, SealingKeys, SecretSealer};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub use self::provider::Provider;

/// Associated data of an encrypted file.
const CONTENT: &[u8] = b"key file";

/// A data key as a provider has encrypted it. Binary values are base64.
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
    /// Returns `None` if the file is not an encrypted one.
    pub fn parse(file: &[u8]) -> Option<Self> {
        serde_json::from_slice(file).ok()
    }

    /// Returns the provider that the file was written with.
    pub fn provider(&self) -> &Provider {
        &self.wrapped_key.provider
    }

    /// Decrypts the file with `provider`, which may be its own under another path. Returns its content and its data key.
    pub async fn open(&self, provider: &Provider) -> Result<(Zeroizing<Vec<u8>>, DataKey)> {
        let secret = provider.decrypt(&self.wrapped_key).await?;
        let secret = <[u8; 32]>::try_from(&secret[..]).map_err(|_| anyhow!("{provider} returned no data key"))?;
        let key = DataKey {
            secret: Zeroizing::new(secret),
            wrapped: self.wrapped_key.clone(),
        };
        let content = cipher(&key.secret)?.open(CONTENT, &BASE64.decode(self.content.as_bytes())?);
        Ok((
            Zeroizing::new(content.context("the data key does not open the file")?),
            key,
        ))
    }
}

/// The key that encrypts a file.
#[derive(Clone)]
pub struct DataKey {
    secret: Zeroizing<[u8; 32]>,
    wrapped: WrappedKey,
}

impl DataKey {
    /// Makes a key, and checks that the provider decrypts what it has encrypted.
    pub async fn generate(provider: &Provider) -> Result<Self> {
        let mut secret = Zeroizing::new([0; 32]);
        getrandom::fill(&mut secret[..]).map_err(|error| anyhow!("failed to get random bytes: {error}"))?;
        let wrapped = provider.encrypt(&secret).await?;
        anyhow::ensure!(
            provider.decrypt(&wrapped).await?[..] == secret[..],
            "{provider} does not decrypt what it has encrypted"
        );
        Ok(Self { secret, wrapped })
    }

    /// Returns the provider that has encrypted this key.
    pub fn provider(&self) -> &Provider {
        &self.wrapped.provider
    }

    /// Returns whether that provider has another key now.
    pub async fn is_stale(&self) -> Result<bool> {
        Ok(self.provider().key_id().await? != self.wrapped.key_id)
    }

    /// Returns the encrypted file with this content.
    pub fn wrap(&self, content: &[u8]) -> Result<Vec<u8>> {
        let envelope = Envelope {
            wrapped_key: self.wrapped.clone(),
            content: BASE64.encode(&cipher(&self.secret)?.seal(CONTENT, content)?),
        };
        Ok(serde_json::to_vec(&envelope)?)
    }
}

/// Returns a cipher for one message: its salt is drawn here.
fn cipher(secret: &[u8; 32]) -> Result<SecretSealer> {
    let (mut keys, mut salt) = (SealingKeys::new(), [0; 32]);
    keys.add(SealingKey::generate(|out| out.copy_from_slice(secret)))?;
    getrandom::fill(&mut salt).map_err(|error| anyhow!("failed to get random bytes: {error}"))?;
    let fill = move |out: &mut [u8]| blake3::Hasher::new_keyed(&salt).finalize_xof().fill(out);
    Ok(SecretSealer::new(keys, Arc::new(fill)))
}

//! A member's encrypted copy of its part of the settings, with which it starts when the cluster has no quorum.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use engenho_keywrap::{DataKey, Envelope, Provider};
use engenho_member::os::OsEntropy;
use engenho_pki::{EncryptionKey, EncryptionKeys, SecretEncryptor};
use foundation::{file, input};
use revoada_core::ClusterId;
use revoada_core::env::Entropy;
use revoada_core::key::SecretKey;

use super::record::Record;

const FILE: &str = "cluster-settings.bin";

/// Returns whether a member has received the cluster's settings.
pub fn has_copy(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// Deletes the copy of a member that is no longer in its cluster.
pub fn delete_copy(data_dir: &Path) {
    let path = data_dir.join(FILE);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::error!(path = %path.display(), %error, "failed to delete the cluster's settings from this member");
    }
}

/// The file is encrypted with a key derived from the member's, and then with its key provider.
pub(crate) struct Cache {
    path: PathBuf,
    cipher: SecretEncryptor,
    cluster: ClusterId,
    provider: Option<Provider>,
}

impl Cache {
    pub(crate) fn new(
        data_dir: &Path,
        key: &SecretKey,
        cluster: ClusterId,
        provider: Option<Provider>,
    ) -> Result<Self> {
        let secret = blake3::derive_key("engenho cluster settings cache 1", key.expose_bytes());
        let mut keys = EncryptionKeys::new();
        keys.add(EncryptionKey::generate(|out| out.copy_from_slice(&secret)))?;
        Ok(Self {
            path: data_dir.join(FILE),
            cipher: SecretEncryptor::new(keys, Arc::new(|out: &mut [u8]| OsEntropy.fill(out))),
            cluster,
            provider,
        })
    }

    /// Returns the copy, and whether it is protected by the current key provider.
    pub(crate) async fn load(&self) -> Result<Option<(Record, bool)>> {
        let mut bytes = match input::read(&self.path, input::FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let envelope = Envelope::parse(&bytes);
        if let Some(envelope) = &envelope {
            let mut opened = envelope.open(envelope.provider()).await;
            if let (Err(_), Some(provider)) = (&opened, &self.provider) {
                opened = envelope.open(provider).await;
            }
            bytes = opened?.0.to_vec();
        }
        let record = serde_json::from_slice(&self.cipher.decrypt(self.cluster.as_bytes(), &bytes)?);
        // serde's error could quote a value.
        let record = record.ok().context("its content is malformed")?;
        let is_protected = envelope.as_ref().map(Envelope::provider) == self.provider.as_ref();
        Ok(Some((record, is_protected)))
    }

    /// Replaces the copy. After a failure there is none, because a start must not use older rules.
    pub(crate) async fn save(&self, record: &Record) -> Result<()> {
        let saved = self.write(record).await;
        if saved.is_err() {
            let _ = std::fs::remove_file(&self.path);
        }
        saved.with_context(|| format!("failed to write {}", self.path.display()))
    }

    async fn write(&self, record: &Record) -> Result<()> {
        let mut bytes = self
            .cipher
            .encrypt(self.cluster.as_bytes(), &serde_json::to_vec(record)?)?;
        if let Some(provider) = &self.provider {
            bytes = DataKey::generate(provider).await?.wrap(&bytes)?;
        }
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || file::replace(&path, bytes, file::PRIVATE)).await??;
        // A member that restarts for a copy that it cannot read would restart for ever.
        let read = self.load().await?;
        ensure!(
            read.is_some_and(|(read, _)| read == *record),
            "it reads back differently"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::Author;
    use super::super::record::tests::{edit, file};
    use super::*;

    #[tokio::test]
    async fn copy_is_encrypted_and_bound_to_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let key = engenho_host::identity::first_key(dir.path()).unwrap();
        let cache = |cluster: u8| Cache::new(dir.path(), &key, ClusterId([cluster; 32]), None).unwrap();
        assert!(cache(1).load().await.unwrap().is_none());
        let mut record = Record::default();
        edit(&mut record, Author::Command, "token-auth-file", Some(file("hunter2")));
        cache(1).save(&record).await.unwrap();
        let stored = std::fs::read(dir.path().join(FILE)).unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("hunter2"));
        assert_eq!(cache(1).load().await.unwrap(), Some((record, true)));
        assert!(cache(2).load().await.is_err());
    }
}

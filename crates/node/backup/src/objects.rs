//! The reading of Kubernetes objects from a snapshot file, one at a time.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use engenho_apimachinery::storage_key::{self, Segments};
use engenho_backend::storage::encryption::{EncryptionError, Encryptor};
use engenho_backend::storage::open_value_with;
use engenho_pki::SecretEncryptor;

use crate::{Passphrases, file};

/// The snapshot's own keys for encryption at rest, which the cluster may have rotated since.
struct SnapshotKeys(SecretEncryptor);

impl Encryptor for SnapshotKeys {
    fn seal(&self, _: &[u8], _: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        let reason = "a snapshot's keys only decrypt".to_owned();
        Err(EncryptionError::NoKey { reason })
    }

    fn open(&self, key: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, EncryptionError> {
        self.0
            .decrypt(key, ciphertext)
            .map_err(|error| EncryptionError::Damaged {
                reason: error.to_string(),
            })
    }
}

/// Calls `visit` with the decrypted JSON of each wanted object, in the order of the keys. The objects are valid only if
/// the result is `Ok`, because the checksum is at the end. Blocks.
pub fn read_objects(
    path: &Path,
    passphrases: &Passphrases,
    is_wanted: &dyn Fn(Segments<'_>) -> bool,
    visit: &mut dyn FnMut(Segments<'_>, Bytes) -> Result<()>,
) -> Result<()> {
    let mut opened = file::open(path, passphrases)?;
    let keys = opened.secrets.cluster_keys.encryption_keys()?;
    let keys = SnapshotKeys(SecretEncryptor::new(keys, Arc::new(|_: &mut [u8]| {})));
    let mut failure = None;
    let read = revoada::backup::exported_view(&mut opened.state).and_then(|_| {
        engenho_store::scan_snapshot(&mut opened.state, &mut |stored| {
            let key = str::from_utf8(&stored.key).ok().and_then(storage_key::parse);
            let Some(key) = key.filter(|key| is_wanted(*key)) else {
                return Ok(());
            };
            let json = open_value_with(&keys, &stored.key, &stored.value, stored.mod_revision);
            failure = json.map_err(Into::into).and_then(|json| visit(key, json)).err();
            failure.as_ref().map_or(Ok(()), |_| Err(io::ErrorKind::Other.into()))
        })
    });
    read.map_err(|error| failure.unwrap_or_else(|| file::damaged(path, &error)))
}

//! Offline snapshots: saving a stopped or fenced member, and restoring into an empty data directory.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use engenho_host::data_dir::DataDir;
use engenho_host::failure::refused;
use engenho_host::identity;
use engenho_member::keys::{KeyStore, Protection};
use engenho_store::{Op, Store, StoreCommand, StoreOptions};
use futures_util::future::LocalBoxFuture;
use revoada::MEMBER_FILE;
use revoada::backup::Salvaged;
use revoada_core::key::SecretKey;
use revoada_log::{Disk, OsDisk};

use super::Passphrase;
use super::file::{self, DecryptedSnapshot, LostWrites, Manifest, Source};

/// Entries that an empty data directory may contain. `engenho reset --data` leaves `volumes` behind.
const IGNORED: [&str; 3] = ["lock", "lost+found", "volumes"];

/// Maximum number of lost keys listed in the manifest of a salvaged snapshot.
const LOST_KEYS_MAX: usize = 1_000;

/// Saves the replica of a member that is not running. The snapshot may lack the latest writes. With `salvage`, a
/// damaged replica is accepted.
pub fn save<'a>(
    data_dir: &'a Path,
    path: &'a Path,
    passphrase: &'a Passphrase,
    salvage: bool,
) -> LocalBoxFuture<'a, Result<Manifest>> {
    Box::pin(async move {
        let no_replica = || {
            refused(format!(
                "{} holds no replica: run this on a voter or standby",
                data_dir.display()
            ))
        };
        let epoch = identity::latest_epoch(data_dir).ok_or_else(no_replica)?;
        let _lock = DataDir::open(data_dir)?;
        let key = identity::load(data_dir).await?.ok_or_else(no_replica)?.key;
        let keys = KeyStore::open_protected(data_dir, key.member_id(), &Protection::Unchanged)
            .await?
            .keys()
            .ok_or_else(no_replica)?;
        let store = Store::open(StoreOptions::default());
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let (image, lost) = if salvage {
            let salvaged = revoada::backup::salvage(&disk, data_dir, epoch, store.clone())
                .with_context(|| format!("failed to read the replica in {}", data_dir.display()))?;
            ensure!(
                salvaged.state.membership_view().is_ok(),
                "the beginning of the Raft log is damaged and no Raft snapshot replaces it, so nothing can be salvaged: \
             restore a saved snapshot (`engenho snapshot list`)"
            );
            let lost = lost(&salvaged);
            (salvaged.state, Some(lost))
        } else {
            (
                revoada::backup::export_stopped(disk, data_dir, epoch, store.clone()).await?,
                None,
            )
        };
        let source = Source {
            data_dir,
            key: &key,
            keys: keys.stored.clone(),
            store: &store,
            image,
            confirmed: false,
            lost,
        };
        file::save(source, path, passphrase)
    })
}

fn lost(salvaged: &Salvaged) -> LostWrites {
    let commands = salvaged.lost_payloads.iter();
    let txns = commands.flat_map(|payload| match StoreCommand::decode(payload) {
        Ok(StoreCommand::Txn(txn)) => vec![txn],
        Ok(StoreCommand::Batch(batch)) => batch.into_iter().flat_map(|nested| nested.0).collect(),
        _ => Vec::new(),
    });
    let ops = txns.flat_map(|txn| txn.success.into_iter().chain(txn.failure));
    let keys = ops.filter_map(|op| match op {
        Op::Put { key, .. } | Op::Update { key, .. } => Some(key),
        Op::DeleteRange { range, .. } => range.single().cloned(),
        Op::Range(_) | Op::Txn(_) => None,
    });
    let keys: BTreeSet<String> = keys.map(|key| String::from_utf8_lossy(&key).into_owned()).collect();
    LostWrites {
        entries: salvaged.last_index.saturating_sub(salvaged.state.index()),
        key_count: keys.len(),
        keys: keys.into_iter().take(LOST_KEYS_MAX).collect(),
    }
}

/// A snapshot that is ready to be restored into an empty data directory.
pub struct Restore<'a> {
    path: &'a Path,
    data_dir: &'a Path,
    opened: DecryptedSnapshot,
}

impl<'a> Restore<'a> {
    /// Checks the data directory and the passphrase. Writes nothing.
    pub fn prepare(path: &'a Path, passphrase: &Passphrase, data_dir: &'a Path) -> Result<Self> {
        require_empty(data_dir)?;
        let opened = file::open(path, passphrase)?;
        Ok(Self { path, data_dir, opened })
    }

    /// Returns the snapshot's manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.opened.manifest
    }

    /// Restores into the data directory. A failure leaves the directory as it was.
    pub fn run(self) -> Result<()> {
        let data_dir = self.data_dir;
        let (existed, had_lock) = (data_dir.exists(), data_dir.join("lock").exists());
        let _lock = DataDir::open(data_dir)?;
        require_empty(data_dir)?;
        let restored = self.unpack();
        if restored.is_err() && !had_lock {
            // These removals fail only if something else was created there, which must then be kept.
            let _ = std::fs::remove_file(data_dir.join("lock"));
            let _ = (!existed).then(|| std::fs::remove_dir(data_dir));
        }
        restored
    }

    fn unpack(mut self) -> Result<()> {
        let cannot_write = || format!("failed to write into {}: check its free space", self.data_dir.display());
        let staging = tempfile::Builder::new().prefix(".restore-").tempdir_in(self.data_dir);
        let staging = staging.with_context(cannot_write)?;
        let (dir, secrets) = (staging.path(), self.opened.secrets);
        let key = SecretKey::from_bytes(&secrets.member_key.0);
        let (me, epoch) = (key.member_id(), self.opened.manifest.epoch);
        match revoada::backup::import(Arc::new(OsDisk), dir, me, epoch, &mut self.opened.state) {
            Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
                return Err(file::damaged(self.path, &error));
            }
            imported => imported.with_context(cannot_write)?,
        };
        identity::store_key(dir, &key)?;
        KeyStore::open(dir, me)?.save(secrets.cluster_keys)?;
        if !secrets.peers.is_empty() {
            revoada_log::write_file(&OsDisk, &dir.join("peers.json"), secrets.peers.as_bytes())?;
        }
        let mut names: Vec<_> = std::fs::read_dir(dir)?
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        // Move the member file and the Raft log last, so that `engenho up` does not find a partial member after a
        // crash.
        names.sort_by_key(|name| (name == MEMBER_FILE, name == "raft"));
        for name in names {
            std::fs::rename(dir.join(&name), self.data_dir.join(&name)).with_context(cannot_write)?;
        }
        Ok(std::fs::File::open(self.data_dir)?.sync_all()?)
    }
}

fn require_empty(data_dir: &Path) -> Result<()> {
    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => {
            entries.with_context(|| format!("failed to read {}: choose another with --data-dir", data_dir.display()))?
        }
    };
    if entries
        .flatten()
        .any(|entry| !IGNORED.iter().any(|name| entry.file_name() == *name))
    {
        return Err(refused(format!(
            "the data directory {} is not empty: move it aside, or choose another with --data-dir",
            data_dir.display()
        )));
    }
    Ok(())
}

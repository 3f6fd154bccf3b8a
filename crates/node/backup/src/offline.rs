//! Offline snapshots: saving a stopped or fenced member, reading its passphrases, and restoring.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use engenho_host::data_dir::DataDir;
use engenho_host::identity;
use engenho_member::keys::{KeyStore, Protection, WRAPPED_PASSPHRASES_FILE};
use engenho_store::{Op, Store, StoreCommand, StoreOptions};
use foundation::failure::refused;
use futures_util::future::LocalBoxFuture;
use revoada::backup::Salvaged;
use revoada_log::{Disk, OsDisk};

use super::file::{self, Source};
pub use super::restore::{PendingFiles, Restore, Restored, recorded_voters, require_complete, require_vacant};
use super::{LostWrites, Manifest, Passphrase, Passphrases};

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

/// Returns the generated passphrases of a member that is not running, newest first.
pub fn passphrases(data_dir: &Path) -> LocalBoxFuture<'_, Result<Vec<String>>> {
    Box::pin(async move {
        let _lock = DataDir::open(data_dir)?;
        let of_member = passphrases_of_member(data_dir).await;
        // The wrapped file outlasts damage to the member's state, and `reset --data` if the snapshots stay.
        let wrapped = data_dir.join(WRAPPED_PASSPHRASES_FILE);
        match of_member.is_err() && wrapped.exists() {
            true => KeyStore::read_wrapped_passphrases(data_dir)
                .await
                .with_context(|| format!("failed to unwrap {}", wrapped.display())),
            false => of_member,
        }
    })
}

async fn passphrases_of_member(data_dir: &Path) -> Result<Vec<String>> {
    let identity = identity::load(data_dir).await?;
    let no_member = || refused(format!("{} holds no member: run this on a voter", data_dir.display()));
    let owner = identity.ok_or_else(no_member)?.key.member_id();
    let key_store = KeyStore::open_protected(data_dir, owner, &Protection::Unchanged).await?;
    Ok(Passphrases::of_key_store(&key_store, data_dir)?.to_lines())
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

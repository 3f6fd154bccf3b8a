//! Snapshots of a running member: on request, scheduled, and before an upgrade.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use engenho_host::failure::refused;
use engenho_host::text::rfc3339;
use engenho_member::api::{Stores, member_name};
use engenho_member::keys::{KeyStore, SNAPSHOT_PASSPHRASE_FILE};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::Member;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Passphrase;
use super::file::{self, Manifest, Source};
use super::s3::S3;

pub(super) const EXTENSION: &str = "snapshot";

/// Minimum time from process start, or from the last attempt, to a scheduled snapshot.
const PAUSE: Duration = Duration::from_secs(5 * 60);

/// Interval between checks of the schedule.
const TICK: Duration = Duration::from_secs(1);

/// Settings of scheduled snapshots.
#[derive(Debug, Clone)]
pub struct SnapshotConfig {
    /// Interval between snapshots; `None` disables the schedule.
    pub interval: Option<Duration>,
    /// Number of snapshots that this member keeps.
    pub keep: usize,
    /// Directory of the snapshots.
    pub dir: PathBuf,
    /// File with the passphrase; `None` derives it from the cluster's keys.
    pub passphrase_file: Option<PathBuf>,
    /// S3 folder to upload the snapshots to.
    pub s3: Option<Arc<S3>>,
}

/// A snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotFile {
    /// Path, or S3 URL.
    pub path: PathBuf,
    /// Modification time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Size of the file.
    pub bytes: u64,
}

impl SnapshotFile {
    fn at(path: PathBuf) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let created_ms = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
        let bytes = metadata.len();
        Some(Self {
            path,
            created_ms,
            bytes,
        })
    }
}

/// The results of this member's snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastSnapshot {
    /// The latest successful snapshot.
    pub last: Option<SnapshotFile>,
    /// The error of the latest automatic snapshot, if it failed.
    pub error: Option<String>,
}

/// Returns the snapshots in `dir`, oldest first.
pub fn list(dir: &Path) -> std::io::Result<Vec<SnapshotFile>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let snapshots = paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    let mut saved: Vec<SnapshotFile> = snapshots.filter_map(SnapshotFile::at).collect();
    saved.sort_by_key(|saved| saved.created_ms);
    Ok(saved)
}

/// Saves snapshots of this member's replica.
pub struct Snapshots {
    member: Member,
    stores: Arc<Stores>,
    key_store: Arc<KeyStore>,
    data_dir: PathBuf,
    config: SnapshotConfig,
    /// Serialises saves, to bound the memory used by key derivation.
    saving: tokio::sync::Mutex<()>,
    results: Mutex<LastSnapshot>,
}

impl Snapshots {
    /// Creates the service. [`Snapshots::run`] runs the schedule.
    pub fn new(
        member: Member,
        stores: Arc<Stores>,
        key_store: Arc<KeyStore>,
        data_dir: &Path,
        config: SnapshotConfig,
    ) -> Self {
        let snapshots = Self {
            member,
            stores,
            key_store,
            data_dir: data_dir.to_owned(),
            config,
            saving: tokio::sync::Mutex::default(),
            results: Mutex::default(),
        };
        snapshots.results.lock().last = snapshots.automatic().pop();
        snapshots
    }

    /// Returns the latest results.
    pub fn last(&self) -> LastSnapshot {
        self.results.lock().clone()
    }

    /// Returns whether this member has a replica and the cluster's keys.
    pub fn is_possible(&self) -> bool {
        self.stores.current().is_some() && self.key_store.keys().is_some()
    }

    /// Saves a snapshot to the absolute `path`.
    pub fn save(&self, path: PathBuf, passphrase: Passphrase) -> BoxFuture<'_, Result<Manifest>> {
        Box::pin(async move {
            let _one_at_a_time = self.saving.lock().await;
            let exported = self.member.export_state().await;
            let (Some((image, confirmed)), Some(store), Some(keys)) =
                (exported, self.stores.current(), self.key_store.keys())
            else {
                let view = self.member.membership_view();
                let replicas = view.replicas().into_iter().filter(|id| *id != self.member.id());
                let replicas = replicas
                    .filter_map(|id| view.chain().member(&id))
                    .filter(|member| !member.witness);
                let names: Vec<&str> = replicas.map(|member| member.name.as_str()).collect();
                return Err(refused(format!(
                    "this member holds no replica with the cluster's keys: run this on one of {}",
                    names.join(", ")
                )));
            };
            let (data_dir, key, target) = (self.data_dir.clone(), self.member.key().clone(), path.clone());
            let save = move || {
                let source = Source {
                    data_dir: &data_dir,
                    key: &key,
                    keys: keys.stored.clone(),
                    store: &store,
                    image,
                    confirmed,
                    lost: None,
                };
                file::save(source, &target, &passphrase)
            };
            let manifest = tokio::task::spawn_blocking(save).await??;
            tracing::info!(path = %path.display(), revision = manifest.revision, "saved a snapshot");
            self.results.lock().last = SnapshotFile::at(path);
            Ok(manifest)
        })
    }

    /// Saves a snapshot into the configured directory, and removes this member's oldest ones.
    pub fn save_automatic(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let saved = self.save_and_prune().await;
            // If an upload is pending, keep an earlier error until the upload succeeds.
            if saved.is_err() || self.config.s3.is_none() {
                self.record_result(&saved);
            }
            saved
        })
    }

    fn record_result(&self, result: &Result<()>) {
        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            tracing::error!(%error, "failed to save a snapshot");
        }
        self.results.lock().error = error;
    }

    /// Uploads a snapshot unless it exists in S3, and removes this member's oldest ones there.
    async fn upload(&self, s3: &S3, path: &Path) -> Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let mut older = s3.list(&self.prefix()).await?;
        if older.extract_if(.., |object| object.name == name).count() == 0 {
            s3.upload(&name, path).await?;
            tracing::info!(url = s3.url(&name), "uploaded a snapshot");
        }
        for object in older.iter().rev().skip(self.config.keep - 1) {
            s3.delete(&object.name).await?;
        }
        Ok(())
    }

    async fn save_and_prune(&self) -> Result<()> {
        let dir = &self.config.dir;
        std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let time = rfc3339(self.member.clock().unix_ms()).replace(['-', ':'], "");
        let path = dir.join(format!("{}{time}.{EXTENSION}", self.prefix()));
        self.save(path.clone(), self.passphrase()?).await?;
        // Always keep the new snapshot, even if the clock was set back.
        let older = self.automatic().into_iter().rev().filter(|saved| saved.path != path);
        for saved in older.skip(self.config.keep - 1) {
            std::fs::remove_file(&saved.path).with_context(|| format!("failed to remove {}", saved.path.display()))?;
        }
        Ok(())
    }

    /// Returns the derived passphrase of automatic snapshots, or the reason why there is none.
    pub fn derived_passphrase(&self) -> Result<String, String> {
        if let Some(file) = &self.config.passphrase_file {
            return Err(format!(
                "this member's snapshots do not use a derived passphrase: use the one in {}",
                file.display()
            ));
        }
        let keys = self
            .key_store
            .keys()
            .ok_or("this member does not have the cluster's keys: run this on a voter")?;
        Ok(Passphrase::of_cluster(&keys.stored).text().to_owned())
    }

    /// Returns the passphrase of automatic snapshots. A derived one is also written to a file for the operator, unless
    /// a key provider wraps the keys: the passphrase would expose the keys in the snapshots.
    fn passphrase(&self) -> Result<Passphrase> {
        if let Some(file) = &self.config.passphrase_file {
            return Passphrase::read(file);
        }
        let keys = self
            .key_store
            .keys()
            .context("this member does not have the cluster's keys")?;
        let passphrase = Passphrase::of_cluster(&keys.stored);
        let (path, line) = (
            self.data_dir.join(SNAPSHOT_PASSPHRASE_FILE),
            format!("{}\n", passphrase.text()),
        );
        if self.key_store.provider().is_none() && std::fs::read(&path).ok().as_deref() != Some(line.as_bytes()) {
            engenho_pki::write_private(&path, line.as_bytes())
                .with_context(|| format!("failed to write {}", path.display()))?;
        }
        Ok(passphrase)
    }

    /// Returns the file name prefix. It includes the member name, because members can share a directory.
    fn prefix(&self) -> String {
        format!("auto.{}.", member_name(&self.member, &self.member.id()))
    }

    /// Returns this member's automatic snapshots, oldest first.
    fn automatic(&self) -> Vec<SnapshotFile> {
        let (mut saved, prefix) = (list(&self.config.dir).unwrap_or_default(), self.prefix());
        saved.retain(|saved| {
            saved
                .path
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(&prefix))
        });
        saved
    }

    /// Runs the schedule and the uploads. Returns only if neither is configured.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.follow_schedule(), self.follow_uploads());
        })
    }

    /// Uploads the newest automatic snapshot, and retries with backoff after a failure.
    async fn follow_uploads(&self) {
        let Some(s3) = &self.config.s3 else { return };
        let (mut uploaded, mut pause) = (None, TICK);
        loop {
            tokio::time::sleep(pause).await;
            let newest = self.automatic().pop();
            let Some(saved) = newest.as_ref().filter(|_| newest != uploaded) else {
                continue;
            };
            let result = self.upload(s3, &saved.path).await;
            self.record_result(&result);
            match result {
                Ok(()) => (uploaded, pause) = (newest, TICK),
                Err(_) => pause = PAUSE.min(pause * 2),
            }
        }
    }

    async fn follow_schedule(&self) {
        let Some(interval) = self.config.interval else { return };
        let pause = PAUSE.min(interval);
        let mut due = Instant::now() + pause;
        let mut written_for = None;
        loop {
            self.member.tick(TICK).await;
            let version = self.key_store.version().filter(|_| self.is_possible());
            if version.is_none() || (version != written_for && self.passphrase().is_ok()) {
                written_for = version;
            }
            if Instant::now() < due {
                continue;
            }
            let now_ms = self.member.clock().unix_ms();
            let age = |saved: SnapshotFile| Duration::from_millis(now_ms.abs_diff(saved.created_ms));
            if self.is_possible() && self.automatic().pop().is_none_or(|newest| age(newest) >= interval) {
                // A failure is logged and becomes an alarm.
                let _ = self.save_automatic().await;
            }
            due = Instant::now() + pause;
        }
    }
}

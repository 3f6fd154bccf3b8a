//! Snapshots of a running member: on request, scheduled, and before an upgrade.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use engenho_admin::snapshot::{LastSnapshot, Manifest, SnapshotSaver};
use engenho_member::api::{Stores, member_name};
use engenho_member::keys::KeyStore;
use engenho_member::settings;
use foundation::Backoff;
use foundation::failure::refused;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::rotation::{KeyVersion, Phase};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::file::{self, Source};
use super::retention::{self, EpochId, Series};
use super::s3::S3;
use super::{Passphrase, Passphrases, SnapshotFile, list, target};

/// Minimum time from process start, or from the last snapshot, to a scheduled one. No retry waits longer.
const PAUSE: Duration = Duration::from_secs(5 * 60);

/// Time before the first retry of a snapshot that has failed.
const RETRY: Duration = Duration::from_secs(5);

/// Interval between checks of the schedule.
const TICK: Duration = Duration::from_secs(1);

/// Interval between checks that the newest snapshot and its passphrase are unchanged.
const CHECK: Duration = Duration::from_secs(5);

/// Maximum time that a snapshot waits for the end of a rotation without a grace period, to avoid one for each phase.
const ROTATION_WAIT: Duration = Duration::from_secs(10);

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

/// The result of opening the newest automatic snapshot. It holds until the file or the current passphrase changes.
struct Verdict {
    file: SnapshotFile,
    passphrase: Passphrase,
    /// True if the current passphrase opens the file, and false if an earlier one does.
    opens: Result<bool, String>,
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
    /// The last automatic snapshot that this process saved. It is the newest, even if the clock was set back.
    latest: Mutex<Option<PathBuf>>,
    verdict: Mutex<Option<Verdict>>,
    /// The reason that the newest automatic snapshot cannot be opened.
    unreadable: Mutex<Option<String>>,
    /// Epochs of the local snapshots whose names have none; `None` if they cannot be opened.
    unlabelled: Mutex<BTreeMap<String, Option<EpochId>>>,
}

impl SnapshotSaver for Snapshots {
    fn is_possible(&self) -> bool {
        Snapshots::is_possible(self)
    }

    fn save_automatic(&self) -> BoxFuture<'_, Result<()>> {
        Snapshots::save_automatic(self)
    }

    fn save_before_upgrade(&self) -> BoxFuture<'_, Result<Option<PathBuf>>> {
        Box::pin(async move {
            let path = self.new_path(Series::name_before_upgrade)?;
            let passphrase = self.passphrases().await?.first().clone();
            self.save_current(path.clone(), passphrase).await.map(|_| Some(path))
        })
    }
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
            latest: Mutex::default(),
            verdict: Mutex::default(),
            unreadable: Mutex::default(),
            unlabelled: Mutex::default(),
        };
        snapshots.results.lock().last = snapshots.automatic().pop();
        snapshots
    }

    /// Returns the latest results.
    pub fn last(&self) -> LastSnapshot {
        let mut results = self.results.lock().clone();
        results.error = results.error.or_else(|| self.unreadable.lock().clone());
        results.error = results.error.or_else(|| self.config.s3.as_ref()?.outage());
        results
    }

    /// Returns whether this member has a replica and the cluster's keys.
    pub fn is_possible(&self) -> bool {
        self.stores.current().is_some() && self.key_store.keys().is_some()
    }

    /// Saves a snapshot to the absolute `path`, also without a quorum. Its manifest says which.
    pub fn save(&self, path: PathBuf, passphrase: Passphrase) -> BoxFuture<'_, Result<Manifest>> {
        self.write_and_record(path, passphrase, false)
    }

    /// Saves a snapshot with every acknowledged write, or none. Old state under a new date would pass for the newest.
    fn save_current(&self, path: PathBuf, passphrase: Passphrase) -> BoxFuture<'_, Result<Manifest>> {
        self.write_and_record(path, passphrase, true)
    }

    /// Saves the state of a recovery point to a temporary `path`. It needs a quorum, and is not the member's last snapshot.
    pub async fn save_for_point(&self, path: PathBuf) -> Result<Manifest> {
        let passphrase = self.passphrases().await?.first().clone();
        self.write(path, passphrase, true).await
    }

    fn write_and_record(
        &self,
        path: PathBuf,
        passphrase: Passphrase,
        needs_quorum: bool,
    ) -> BoxFuture<'_, Result<Manifest>> {
        Box::pin(async move {
            let manifest = self.write(path.clone(), passphrase, needs_quorum).await?;
            self.results.lock().last = SnapshotFile::at(path);
            Ok(manifest)
        })
    }

    fn write(&self, path: PathBuf, passphrase: Passphrase, needs_quorum: bool) -> BoxFuture<'_, Result<Manifest>> {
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
            if needs_quorum && !confirmed {
                return Err(refused(
                    "this member reaches no quorum, so its state may be old: restore the quorum, or save that state \
                     with `engenho snapshot save`"
                        .to_owned(),
                ));
            }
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
            let manifest = spawn_blocking(save).await??;
            tracing::info!(path = %path.display(), revision = manifest.revision, "saved a snapshot");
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

    /// Uploads a snapshot unless it exists in S3. If it is a scheduled one, removes this member's oldest ones there.
    async fn upload(&self, s3: &S3, path: &Path) -> Result<()> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let series = self.series();
        // A server that is down must raise the alarm at once. The caller retries.
        s3.reset();
        let prefix = match series.is_before_upgrade(&name) {
            true => name.to_string(),
            false => series.prefix(),
        };
        let mut older = s3.list(&prefix).await?;
        if older.extract_if(.., |object| object.name() == name).count() == 0 {
            if series.is_restored() {
                let all = s3.list(retention::AUTOMATIC).await?;
                self.ensure_abandoned(all)?;
            }
            s3.upload(&name, path).await?;
            tracing::info!(url = s3.url(&name), "uploaded a snapshot");
        }
        older.retain(|object| self.is_own(&series, object.name()));
        // Oldest first, because those are the ones that a bucket no longer locks.
        for object in older.iter().rev().skip(self.config.keep - 1).rev() {
            // The local retention has spared it, to undo an upgrade.
            if !self.config.dir.join(object.name()).exists() {
                let deleted = s3.delete(object.name()).await;
                deleted.map_err(|error| anyhow!("the snapshot is uploaded, but expired ones remain ({error:#})"))?;
            }
        }
        Ok(())
    }

    /// Fails while the original of a restored cluster may still add to the folder that has `saved`.
    fn ensure_abandoned(&self, mut saved: Vec<SnapshotFile>) -> Result<()> {
        // What is in the data directory is from this member, before it came to this epoch.
        if self.config.dir.starts_with(&self.data_dir) {
            saved.retain(|file| !self.config.dir.join(file.name()).exists());
        }
        // A schedule is late by up to one pause, and by another after a restart. The third is for the upload.
        let interval = self.config.interval.unwrap_or_default();
        let silence = interval.saturating_add(3 * PAUSE.min(interval));
        retention::ensure_abandoned(&self.series(), &saved, silence, self.member.clock().unix_ms())
    }

    /// Creates the directory, and returns the path of a snapshot that is saved now.
    fn new_path(&self, name: fn(&Series, u64) -> String) -> Result<PathBuf> {
        let dir = &self.config.dir;
        std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
        Ok(dir.join(name(&self.series(), self.member.clock().unix_ms())))
    }

    async fn save_and_prune(&self) -> Result<()> {
        self.ensure_abandoned(list(&self.config.dir).unwrap_or_default())?;
        let path = self.new_path(Series::name)?;
        let passphrases = self.passphrases().await?;
        let passphrase = passphrases.first().clone();
        self.save_current(path.clone(), passphrase.clone()).await?;
        *self.latest.lock() = Some(path.clone());
        *self.verdict.lock() = SnapshotFile::at(path.clone()).map(|file| Verdict {
            file,
            passphrase,
            opens: Ok(true),
        });
        *self.unreadable.lock() = None;
        // Always keep the new snapshot, even if the clock was set back.
        let older = self.automatic().into_iter().rev().filter(|saved| saved.path != path);
        let older = Vec::from_iter(older.map(|saved| saved.path));
        let newest_first = [vec![path], older].concat();
        let current = settings::minor_version(&self.member.membership_view());
        let keep = self.config.keep;
        let _one_at_a_time = self.saving.lock().await;
        let remove = move || {
            let version = |path: &PathBuf| {
                let mut opened = file::open(path, &passphrases).ok()?;
                Some(settings::minor_version(
                    &revoada::backup::exported_view(&mut opened.state).ok()?,
                ))
            };
            for path in retention::expired(&newest_first, keep, current, version) {
                std::fs::remove_file(path).with_context(|| format!("failed to remove {}", path.display()))?;
            }
            anyhow::Ok(())
        };
        spawn_blocking(remove).await?
    }

    /// Returns the passphrase that the cluster's keys derive now, if this member has them. It does not block.
    pub fn passphrase_of_keys(&self) -> Option<Passphrase> {
        Some(super::passphrase::of_cluster(&self.key_store.keys()?.stored))
    }

    /// Returns the file with the passphrase of automatic snapshots, unless that is derived.
    pub fn passphrase_file(&self) -> Option<&Path> {
        self.config.passphrase_file.as_deref()
    }

    /// Returns the derived passphrase of automatic snapshots, or the reason why there is none.
    pub fn derived_passphrase(&self) -> Result<String, String> {
        self.derived_passphrases().map(|all| all.into_iter().take(1).collect())
    }

    /// Like [`Snapshots::derived_passphrase`], followed by the earlier ones.
    pub fn derived_passphrases(&self) -> Result<Vec<String>, String> {
        if let Some(file) = &self.config.passphrase_file {
            return Err(format!(
                "this member's snapshots do not use a derived passphrase: use the one in {}",
                file.display()
            ));
        }
        let all = Passphrases::of_key_store(&self.key_store, &self.data_dir).map_err(|error| format!("{error:#}"))?;
        Ok(all.to_lines())
    }

    /// Returns the passphrase of automatic snapshots, and the earlier ones. Derived ones are also written to disk, with
    /// the protection of the keys, which they would expose in the snapshots.
    pub async fn passphrases(&self) -> Result<Passphrases> {
        let derived = Passphrases::of_key_store(&self.key_store, &self.data_dir)?;
        let Some(file) = self.config.passphrase_file.clone() else {
            match self.key_store.provider() {
                Some(_) => self.key_store.wrap_passphrases(&derived.to_lines())?,
                None => derived.record(&self.data_dir)?,
            }
            return Ok(derived);
        };
        let mut all = Passphrases::from(spawn_blocking(move || Passphrase::read(&file)).await??);
        all.extend(derived.iter().cloned());
        Ok(all)
    }

    fn series(&self) -> Series {
        Series {
            member: member_name(&self.member, &self.member.id()),
            epoch: EpochId::of(&self.member.membership_view()),
        }
    }

    fn is_own(&self, series: &Series, name: &str) -> bool {
        series.contains(name) || self.unlabelled.lock().get(name) == Some(&Some(series.epoch))
    }

    /// Returns this member's automatic snapshots of the current epoch, oldest first.
    fn automatic(&self) -> Vec<SnapshotFile> {
        let (mut saved, series) = (list(&self.config.dir).unwrap_or_default(), self.series());
        let now_ms = self.member.clock().unix_ms();
        saved.retain(|saved| self.is_own(&series, saved.name()));
        let latest = self.latest.lock().clone();
        saved.sort_by_key(|saved| (latest.as_ref() == Some(&saved.path), saved.order(now_ms)));
        saved
    }

    /// Reads the epochs of the snapshots whose names do not say whose they are.
    async fn identify_unlabelled(&self, passphrases: &Passphrases) -> Result<()> {
        let series = self.series();
        for saved in list(&self.config.dir).unwrap_or_default() {
            let name = saved.name().to_owned();
            if series.is_unlabelled(&name) && !self.unlabelled.lock().contains_key(&name) {
                let (_one_at_a_time, passphrases) = (self.saving.lock().await, passphrases.clone());
                let read = move || {
                    let mut opened = file::open(&saved.path, &passphrases).ok()?;
                    Some(EpochId::of(&revoada::backup::exported_view(&mut opened.state).ok()?))
                };
                let epoch = spawn_blocking(read).await?;
                self.unlabelled.lock().insert(name, epoch);
            }
        }
        Ok(())
    }

    /// Returns whether the current passphrase opens the newest automatic snapshot, or true if there is none. Fails if no
    /// known passphrase does.
    async fn verify_newest(&self) -> Result<bool> {
        let passphrases = self.passphrases().await?;
        self.identify_unlabelled(&passphrases).await?;
        let (_one_at_a_time, newest) = (self.saving.lock().await, self.automatic().pop());
        {
            let (mut results, series) = (self.results.lock(), self.series());
            if results
                .last
                .as_ref()
                .is_none_or(|last| self.is_own(&series, last.name()))
            {
                results.last.clone_from(&newest);
            }
        }
        let Some(file) = newest else { return Ok(true) };
        let passphrase = passphrases.first().clone();
        let is_same = |verdict: &&Verdict| verdict.file == file && verdict.passphrase.text() == passphrase.text();
        let known = self
            .verdict
            .lock()
            .as_ref()
            .filter(is_same)
            .map(|verdict| verdict.opens.clone());
        let opens = match known {
            Some(opens) => opens,
            None => {
                let path = file.path.clone();
                let inspected = spawn_blocking(move || file::inspect(&path, &passphrases)).await?;
                inspected
                    .map(|(_, is_earlier, _)| !is_earlier)
                    .map_err(|error| format!("{error:#}"))
            }
        };
        *self.verdict.lock() = Some(Verdict {
            file,
            passphrase,
            opens: opens.clone(),
        });
        opens.map_err(anyhow::Error::msg)
    }

    /// Updates the alarm for an unreadable snapshot. Returns true if the newest one has to be replaced.
    async fn is_newest_stale(&self) -> bool {
        let opens = self.verify_newest().await;
        let error = opens.as_ref().err().filter(|_| self.key_store.keys().is_some());
        let error = error.map(|error| format!("{error:#}"));
        if std::mem::replace(&mut *self.unreadable.lock(), error.clone()) != error
            && let Some(error) = error
        {
            tracing::error!(%error, "failed to verify the newest snapshot");
        }
        !matches!(opens, Ok(true))
    }

    /// Runs the schedule, the checks of the newest snapshot and the uploads.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(self.follow_schedule(), self.follow_uploads());
        })
    }

    /// Uploads the newest automatic snapshot and those from before an upgrade, and retries with backoff after a failure.
    async fn follow_uploads(&self) {
        let Some(s3) = &self.config.s3 else { return };
        let mut uploaded: Vec<SnapshotFile> = Vec::new();
        let mut pause = TICK;
        let mut backoff = Backoff::new(2 * TICK, PAUSE);
        loop {
            tokio::time::sleep(pause).await;
            let series = self.series();
            let mut pending = list(&self.config.dir).unwrap_or_default();
            pending.retain(|saved| series.is_before_upgrade(saved.name()));
            pending.extend(self.automatic().pop());
            uploaded.retain(|saved| pending.contains(saved));
            pending.retain(|saved| !uploaded.contains(saved));
            if pending.is_empty() {
                continue;
            }
            let mut result = Ok(());
            for saved in pending {
                match self.upload(s3, &saved.path).await {
                    Ok(()) => uploaded.push(saved),
                    Err(error) => result = Err(error),
                }
            }
            self.record_result(&result);
            match result {
                Ok(()) => {
                    pause = TICK;
                    backoff.reset();
                }
                Err(_) => pause = backoff.next_delay(),
            }
        }
    }

    async fn follow_schedule(&self) {
        {
            let _not_saving = self.saving.lock().await;
            target::remove_leftovers(&self.config.dir, self.member.id());
        }
        let pause = self.config.interval.map_or(PAUSE, |interval| PAUSE.min(interval));
        let (mut due, mut next_check, mut not_before) = (Instant::now() + pause, Instant::now(), Instant::now());
        let mut backoff = Backoff::new(RETRY.min(pause), pause);
        let mut checked: Option<KeyVersion> = None;
        // The time since which a snapshot is wanted ahead of the schedule.
        let mut wanted: Option<Instant> = None;
        loop {
            match self.key_store.keys().map(|keys| keys.stored.info.version()) {
                Some(version) if checked != Some(version) || next_check <= Instant::now() => {
                    let has_snapshots = self.config.interval.is_some() || self.config.dir.exists();
                    let is_stale = has_snapshots && self.is_newest_stale().await;
                    // Snapshots contain the keys, so an older one would bring retired keys back.
                    let has_rotated = match checked.replace(version) {
                        Some(before) => before != version,
                        None => version.generation > 0 && !self.has_saved_since_rotation(),
                    };
                    if is_stale || (has_rotated && version.phase == Phase::Dropped) {
                        wanted.get_or_insert_with(Instant::now);
                    }
                    next_check = Instant::now() + CHECK;
                }
                Some(_) => {}
                None => (checked, *self.unreadable.lock()) = (None, None),
            }
            if let Some(interval) = self.config.interval.filter(|_| self.is_possible()) {
                let now = Instant::now();
                let is_urgent = wanted.is_some_and(|since| {
                    not_before <= now && (since.elapsed() > ROTATION_WAIT || !self.is_rotating_at_once(checked))
                });
                if is_urgent || (due <= now && self.is_newest_older_than(interval)) {
                    // A failure is logged and becomes an alarm.
                    if self.save_automatic().await.is_ok() {
                        backoff.reset();
                        (wanted, due) = (None, Instant::now() + pause);
                    } else {
                        not_before = Instant::now() + backoff.next_delay();
                        due = not_before;
                    }
                } else if due <= now {
                    due = now + pause;
                }
            }
            self.member.tick(TICK).await;
        }
    }

    /// Returns true while a rotation without a grace period has yet to take the keys beyond `checked`.
    fn is_rotating_at_once(&self, checked: Option<KeyVersion>) -> bool {
        let rotations = self.member.membership_view().state().rotations();
        checked != Some(rotations.version) || rotations.under_way().is_some_and(|rotation| rotation.grace_s == 0)
    }

    /// Returns false if the latest rotation has no snapshot, because this member was stopped or had no replica.
    fn has_saved_since_rotation(&self) -> bool {
        let rotation = self.member.membership_view().state().rotations().latest;
        let both = self.automatic().pop().zip(rotation);
        both.is_some_and(|(newest, rotation)| newest.created_ms >= rotation.since_ms)
    }

    fn is_newest_older_than(&self, interval: Duration) -> bool {
        let now_ms = self.member.clock().unix_ms();
        let age = |saved: SnapshotFile| Duration::from_millis(now_ms.abs_diff(saved.created_ms));
        self.automatic().pop().is_none_or(|newest| age(newest) >= interval)
    }
}

//! On-disk image store: blobs, unpacked layers, and the image records that refer to them.
//!
//! ```text
//! images.json        all records; replaced atomically
//! images.json.copy   the same, with a checksum
//! blobs/sha256/HEX   verified blobs, as they were transferred
//! partial/           incomplete blobs, which a later pull resumes
//! layers/N/          unpacked layers, each an overlayfs lower directory
//! holders/ID         the layers that a container uses
//! marks-private-pulls  present once `work/` has a marker of every unfinished private pull
//! work/              unpacks, imports and the markers of private pulls in progress; emptied on open
//! ```
//!
//! Content is never removed while a record, a holder or a [`Claim`] needs it. Take a claim before checking that content
//! exists, so that it cannot be removed afterwards.

pub(crate) mod blobs;
pub(crate) mod files;
pub(crate) mod index;
mod lock;
mod private;
pub(crate) mod records;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use foundation::input;
use foundation::ordered::Gather;
use parking_lot::{Mutex, RwLock};

use self::blobs::Blobs;
use self::lock::Lock;
use self::records::{Records, UnpackedLayer};
use crate::digest::Digest;
use crate::error::ContentError;
use crate::peers::Traffic;
use crate::unpack::tree::needs_userxattr;

/// Maximum size of a file in `holders/`.
const HOLDER_BYTES_MAX: u64 = 64 << 10;
/// Retention of blobs that belong to no image, so that an interrupted pull can resume from them.
const ORPHAN_AGE: Duration = Duration::from_secs(24 * 3600);

/// The blobs, layers and records under one directory.
#[derive(Debug)]
pub(crate) struct Store {
    dir: PathBuf,
    pub(crate) blobs: Blobs,
    pub(crate) traffic: Traffic,
    /// The last time that part of each blob was sent to another member.
    pub(crate) sent: Mutex<HashMap<Digest, Instant>>,
    records: RwLock<Arc<Records>>,
    /// Serialises changes to the records. Lock order: `claims` first, then `writing`.
    writing: Mutex<()>,
    /// True if the records have changes that are not on disk yet.
    dirty: AtomicBool,
    claims: Mutex<Claims>,
    folder_next: AtomicU64,
    boot: String,
    /// See [`Images::userxattr`](crate::Images::userxattr).
    pub(crate) userxattr: bool,
    _lock: Lock,
}

/// Content that must be kept even if no image refers to it.
#[derive(Debug, Default)]
struct Claims {
    /// Reference counts of the blobs and layers that running operations use.
    pending: HashMap<Digest, usize>,
    /// Layer directories by the ID of the container that uses them.
    holders: BTreeMap<String, Vec<u64>>,
}

/// Protects blobs and layers from removal until dropped, like a containerd lease.
#[must_use]
pub(crate) struct Claim {
    store: Arc<Store>,
    digests: Vec<Digest>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claims = self.store.claims.lock();
        for digest in &self.digests {
            if let Some(count) = claims.pending.get_mut(digest) {
                *count -= 1;
                if *count == 0 {
                    claims.pending.remove(digest);
                }
            }
        }
    }
}

impl Store {
    /// Opens the store and cleans up after an interrupted run.
    pub(crate) fn open(dir: &Path) -> Result<Store, ContentError> {
        for folder in ["", "layers", "holders", "work", "empty"] {
            let folder = dir.join(folder);
            DirBuilder::new()
                .recursive(true)
                .mode(if folder.ends_with("empty") { 0o755 } else { 0o700 })
                .create(&folder)
                .map_err(|error| ContentError::io("failed to create", &folder, error))?;
        }
        let lock = Lock::take(dir)?;
        let store = Store {
            dir: dir.to_owned(),
            blobs: Blobs::open(dir)?,
            traffic: Traffic::default(),
            sent: Mutex::default(),
            records: RwLock::default(),
            writing: Mutex::default(),
            dirty: AtomicBool::new(false),
            claims: Mutex::default(),
            folder_next: AtomicU64::new(1),
            // Without a boot ID, unsynced layers are treated as from another boot and unpacked again.
            boot: foundation::boot::id().unwrap_or_else(|_| now_secs().to_string()),
            userxattr: needs_userxattr(&dir.join("empty")),
            _lock: lock,
        };
        store.recover()?;
        Ok(store)
    }

    fn recover(&self) -> Result<(), ContentError> {
        let (markers, work): (Vec<_>, Vec<_>) = entries(&self.dir.join("work"))?
            .into_iter()
            .partition(|entry| private::is_marker(entry));
        for entry in work {
            files::remove(&entry).map_err(|error| ContentError::io("failed to remove", &entry, error))?;
        }
        let is_whole = |image: &records::Image| image.blobs().all(|(digest, _)| self.blobs.has(digest));
        let (mut records, is_stored) = index::load(&self.dir, is_whole)?;
        let before = records.clone();
        records.images.retain(|id, image| {
            let whole = is_whole(image);
            if !whole {
                tracing::warn!(%id, names = %Vec::from_iter(image.names.iter().cloned()).join(","), "image has missing blobs; removing it from the store");
            }
            whole
        });
        // An older release chose the attribute names by the same probe.
        for layer in records.layers.values_mut() {
            layer.userxattr.get_or_insert(self.userxattr);
        }
        let is_current = |layer: &UnpackedLayer| layer.boot.as_ref().is_none_or(|boot| *boot == self.boot);
        // A layer has wrong owners or whiteouts if it was unpacked with other privileges, or given to another user.
        let user = rustix::process::geteuid().as_raw();
        let is_own = |layer: &UnpackedLayer| {
            let found = fs::metadata(self.layer(layer.folder));
            layer.userxattr == Some(self.userxattr) && found.is_ok_and(|found| found.is_dir() && found.uid() == user)
        };
        records.layers.retain(|_, layer| is_current(layer) && is_own(layer));

        let holders = self.load_holders()?;
        let mut known: BTreeSet<u64> = records.layers.values().map(|layer| layer.folder).into_set();
        // A container may still have a layer mounted whose record was dropped above.
        known.extend(holders.values().flatten());
        self.folder_next
            .store(known.last().map_or(1, |last| last + 1), Ordering::Relaxed);
        for entry in entries(&self.dir.join("layers"))? {
            let number = entry
                .file_name()
                .and_then(|name| name.to_str())
                .and_then(|name| name.parse().ok());
            if number.is_none_or(|number| !known.contains(&number)) && !remove_unused_layer(&entry) {
                self.folder_next
                    .fetch_max(number.unwrap_or(0_u64).saturating_add(1), Ordering::Relaxed);
            }
        }
        self.claims.lock().holders = holders;
        if (records != before || !is_stored)
            && let Err(error) = index::save(&self.dir, &records)
        {
            // A member must start on a full disk, so that it can evict the pod that filled it.
            tracing::warn!(%error, "failed to save image records");
            self.dirty.store(true, Ordering::Relaxed);
        }
        *self.records.write() = Arc::new(records);
        self.remove_private_leftovers(&markers)?;
        self.remove_unmarked_leftovers();
        self.remove_orphans()
    }

    fn load_holders(&self) -> Result<BTreeMap<String, Vec<u64>>, ContentError> {
        let mut holders = BTreeMap::new();
        for entry in entries(&self.dir.join("holders"))? {
            let folders = match input::read(&entry, HOLDER_BYTES_MAX) {
                Ok(content) => serde_json::from_slice(&content).ok(),
                Err(error) if matches!(error.kind(), io::ErrorKind::FileTooLarge | io::ErrorKind::IsADirectory) => None,
                // The container may be running, and any layer may be one of its own.
                Err(error) => return Err(ContentError::io("failed to read", &entry, error)),
            };
            match (folders, entry.file_name().and_then(|name| name.to_str())) {
                (Some(folders), Some(name)) => {
                    holders.insert(name.to_owned(), folders);
                }
                // The file was torn by a power failure, which also ended the container.
                _ => files::remove(&entry).map_err(|error| ContentError::io("failed to remove", &entry, error))?,
            }
        }
        Ok(holders)
    }

    /// Returns a snapshot of the records.
    pub(crate) fn records(&self) -> Arc<Records> {
        self.records.read().clone()
    }

    /// Changes the records, and writes them to disk before the change becomes visible. Blocks.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Records) -> T) -> Result<T, ContentError> {
        let _writing = self.writing.lock();
        let before = self.records();
        let mut records = (*before).clone();
        let result = change(&mut records);
        if records != *before || self.dirty.load(Ordering::Relaxed) {
            index::save(&self.dir, &records)?;
            self.dirty.store(false, Ordering::Relaxed);
            *self.records.write() = Arc::new(records);
        }
        Ok(result)
    }

    /// Changes the records in memory only, for data that may be lost in a crash. The next change or [sync](Store::sync)
    /// writes it to disk.
    pub(crate) fn change_in_memory(&self, change: impl FnOnce(&mut Records)) {
        let _writing = self.writing.lock();
        let mut records = (*self.records()).clone();
        change(&mut records);
        *self.records.write() = Arc::new(records);
        self.dirty.store(true, Ordering::Relaxed);
    }

    /// Protects blobs and layers from removal. They need not exist yet.
    pub(crate) fn claim(self: &Arc<Store>, digests: impl IntoIterator<Item = Digest>) -> Claim {
        let digests: Vec<Digest> = digests.into_iter().collect();
        let mut claims = self.claims.lock();
        for digest in &digests {
            *claims.pending.entry(digest.clone()).or_default() += 1;
        }
        Claim {
            store: self.clone(),
            digests,
        }
    }

    /// Returns the directory of an unpacked layer.
    pub(crate) fn layer(&self, folder: u64) -> PathBuf {
        self.dir.join("layers").join(folder.to_string())
    }

    /// Returns an empty directory, the lower directory of an image without layers.
    pub(crate) fn empty(&self) -> PathBuf {
        self.dir.join("empty")
    }

    /// Returns the root directory of the store.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Creates a temporary work directory.
    pub(crate) fn work(&self) -> Result<WorkDir, ContentError> {
        let path = self
            .dir
            .join("work")
            .join(self.folder_next.fetch_add(1, Ordering::Relaxed).to_string());
        match DirBuilder::new().mode(0o755).create(&path) {
            Ok(()) => Ok(WorkDir { path }),
            Err(error) => Err(ContentError::io("failed to create", &path, error)),
        }
    }

    /// Commits a work directory as an unpacked layer, and returns the layer's directory number.
    pub(crate) fn keep_layer(
        &self,
        work: WorkDir,
        chain_id: Digest,
        bytes: u64,
        inodes: u64,
    ) -> Result<u64, ContentError> {
        let folder = self.folder_next.fetch_add(1, Ordering::Relaxed);
        let path = self.layer(folder);
        fs::rename(&work.path, &path).map_err(|error| ContentError::io("failed to rename", &work.path, error))?;
        let layer = UnpackedLayer {
            folder,
            bytes,
            inodes,
            boot: Some(self.boot.clone()),
            userxattr: Some(self.userxattr),
        };
        self.change(|records| records.layers.insert(chain_id, layer))?;
        Ok(folder)
    }

    /// Records that a container uses these layer directories.
    pub(crate) fn hold(&self, holder: &str, folders: Vec<u64>) -> Result<(), ContentError> {
        let path = self.holder(holder)?;
        let mut claims = self.claims.lock();
        // No fsync is needed: a power failure also ends the container.
        let write = || fs::write(&path, serde_json::to_vec(&folders)?);
        write().map_err(|error| ContentError::io("failed to write", &path, error))?;
        claims.holders.insert(holder.to_owned(), folders);
        Ok(())
    }

    /// Releases a container's layers, and removes those that nothing else needs.
    pub(crate) fn release(&self, holder: &str) -> Result<(), ContentError> {
        let path = self.holder(holder)?;
        let mut claims = self.claims.lock();
        files::remove(&path).map_err(|error| ContentError::io("failed to remove", &path, error))?;
        let folders = claims.holders.remove(holder).unwrap_or_default();
        let records = self.records();
        let mut unrecorded = folders.clone();
        unrecorded.retain(|folder| {
            records.layers.values().all(|layer| layer.folder != *folder)
                && claims.holders.values().all(|held| !held.contains(folder))
        });
        drop(claims);
        for folder in unrecorded {
            remove_unused_layer(&self.layer(folder));
        }
        let needed = records.needed_layers();
        let freed = records
            .layers
            .iter()
            .filter(|(chain_id, layer)| folders.contains(&layer.folder) && !needed.contains(chain_id));
        let freed: Vec<Digest> = freed.map(|(chain_id, _)| chain_id.clone()).collect();
        match freed.is_empty() {
            true => Ok(()),
            false => self.remove_layers(&freed),
        }
    }

    /// Returns the layer directories that each container holds.
    pub(crate) fn holders(&self) -> BTreeMap<String, Vec<u64>> {
        self.claims.lock().holders.clone()
    }

    fn holder(&self, holder: &str) -> Result<PathBuf, ContentError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        match !holder.is_empty() && holder.len() <= 128 && !holder.starts_with('.') && holder.bytes().all(is_plain) {
            true => Ok(self.dir.join("holders").join(holder)),
            false => Err(ContentError::Invalid(format!(
                "invalid container ID {holder:?}: expected 1 to 128 letters, digits, hyphens, underscores or dots"
            ))),
        }
    }

    /// Removes the candidate blobs that no image or claim needs.
    pub(crate) fn remove_blobs(&self, candidates: &[Digest]) {
        let claims = self.claims.lock();
        let records = self.records();
        let needed = records.needed_blobs();
        for digest in candidates {
            if !needed.contains_key(digest) && !claims.pending.contains_key(digest) {
                self.blobs.remove(digest);
            }
        }
    }

    /// Removes the candidate layers that no image, claim or container needs.
    pub(crate) fn remove_layers(&self, candidates: &[Digest]) -> Result<(), ContentError> {
        let mut gone = Vec::new();
        {
            // Hold the lock until the records are updated, so that a later claim sees that the layer is gone.
            let claims = self.claims.lock();
            let held: BTreeSet<u64> = claims.holders.values().flatten().copied().into_set();
            let folders = self.change(|records| {
                let needed: BTreeSet<Digest> = records.needed_layers().into_iter().cloned().into_set();
                let mut folders = Vec::new();
                for chain_id in candidates {
                    let stays = needed.contains(chain_id)
                        || claims.pending.contains_key(chain_id)
                        || records
                            .layers
                            .get(chain_id)
                            .is_none_or(|layer| held.contains(&layer.folder));
                    if !stays && let Some(layer) = records.layers.remove(chain_id) {
                        folders.push(layer.folder);
                    }
                }
                folders
            })?;
            for folder in folders {
                let (from, to) = (self.layer(folder), self.dir.join("work").join(format!("gone-{folder}")));
                fs::rename(&from, &to).map_err(|error| ContentError::io("failed to rename", &from, error))?;
                gone.push(to);
            }
        }
        for path in gone {
            files::remove(&path).map_err(|error| ContentError::io("failed to remove", &path, error))?;
        }
        Ok(())
    }

    /// Removes the leftovers of interrupted pulls: layers at once, and blobs that no pull has resumed for a day.
    pub(crate) fn remove_orphans(&self) -> Result<(), ContentError> {
        self.remove_blobs(&self.blobs.older_than(ORPHAN_AGE));
        let records = self.records();
        let needed = records.needed_layers();
        let orphans: Vec<Digest> = records
            .layers
            .keys()
            .filter(|id| !needed.contains(id))
            .cloned()
            .collect();
        match orphans.is_empty() {
            true => Ok(()),
            false => self.remove_layers(&orphans),
        }
    }

    /// Syncs newly unpacked layers and the records to disk, so that they survive a power failure.
    pub(crate) fn sync(&self) -> Result<(), ContentError> {
        let fresh: Vec<(Digest, u64)> = {
            let records = self.records();
            let fresh = records.layers.iter().filter(|(_, layer)| layer.boot.is_some());
            fresh
                .map(|(chain_id, layer)| (chain_id.clone(), layer.folder))
                .collect()
        };
        if fresh.is_empty() {
            return self.change(|_| ());
        }
        let sync = || rustix::fs::syncfs(File::open(&self.dir)?).map_err(io::Error::from);
        sync().map_err(|error| ContentError::io("failed to sync", &self.dir, error))?;
        self.change(|records| {
            for (chain_id, folder) in fresh {
                if let Some(layer) = records.layers.get_mut(&chain_id).filter(|layer| layer.folder == folder) {
                    layer.boot = None;
                }
            }
        })
    }
}

/// A temporary directory that is removed on drop, unless it was committed as a layer.
#[derive(Debug)]
pub(crate) struct WorkDir {
    pub(crate) path: PathBuf,
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if let Err(error) = files::remove(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove image work directory");
        }
    }
}

/// Removes a layer directory that has neither a record nor a holder. Logs a failure and returns false, because only
/// root can empty an image's read-only directories.
fn remove_unused_layer(path: &Path) -> bool {
    files::remove(path)
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "failed to remove unused image layer"))
        .is_ok()
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, ContentError> {
    let read = || -> io::Result<Vec<PathBuf>> { fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect() };
    read().map_err(|error| ContentError::io("failed to read", folder, error))
}

/// Returns the Unix time in seconds.
pub(crate) fn now_secs() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::records::tests::image;
    use super::*;

    /// Records an image with its blobs, and its layers as if they were unpacked.
    fn add(store: &Store, layers: &[&str], names: &[&str]) -> Arc<records::Image> {
        let image = image(layers, names);
        for (digest, _) in image.blobs() {
            fs::write(store.blobs.path(digest), "").unwrap();
        }
        for chain_id in image.chain() {
            if !store.records().layers.contains_key(chain_id) {
                store.keep_layer(store.work().unwrap(), chain_id.clone(), 1, 1).unwrap();
            }
        }
        store.change(|records| records.add(image)).unwrap()
    }

    fn forget(store: &Store, image: &records::Image) {
        store.change(|records| records.images.remove(&image.id)).unwrap();
        let blobs: Vec<Digest> = image.blobs().map(|(digest, _)| digest.clone()).collect();
        store.remove_blobs(&blobs);
        store
            .remove_layers(&image.chain().cloned().collect::<Vec<_>>())
            .unwrap();
    }

    fn folders(store: &Store) -> usize {
        entries(&store.dir.join("layers")).unwrap().len()
    }

    #[test]
    fn held_and_claimed_layers_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path()).unwrap());
        let base = add(&store, &["base"], &["base"]);
        let app = add(&store, &["base", "app"], &["app"]);
        assert_eq!(folders(&store), 2);
        let top = store.records().layers[&app.layers[1].chain_id].folder;
        store.hold("container", vec![top]).unwrap();
        forget(&store, &app);
        assert_eq!(folders(&store), 2, "a layer held by a container is kept");
        assert!(store.blobs.has(&base.layers[0].blob) && !store.blobs.has(&app.layers[1].blob));

        drop(store);
        let store = Arc::new(Store::open(dir.path()).unwrap());
        assert_eq!(store.holders().len(), 1);
        let claim = store.claim([app.layers[1].chain_id.clone()]);
        store.release("container").unwrap();
        assert_eq!(folders(&store), 2, "a claimed layer is kept");
        drop(claim);
        store.remove_layers(&[app.layers[1].chain_id.clone()]).unwrap();
        assert_eq!(folders(&store), 1);
        store.release("container").unwrap();
        assert!(store.hold("../x", Vec::new()).is_err());
    }

    #[test]
    fn layer_of_an_older_release_is_kept_with_any_privileges() {
        for userxattr in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = Store::open(dir.path()).unwrap();
            let chain_id = add(&store, &["app"], &["app"]).layers[0].chain_id.clone();
            store
                .change(|records| records.layers.get_mut(&chain_id).unwrap().userxattr = None)
                .unwrap();
            store.userxattr = userxattr;
            store.recover().unwrap();
            assert_eq!(store.records().layers[&chain_id].userxattr, Some(userxattr));
            assert_eq!(folders(&store), 1);
        }
    }

    #[test]
    fn invalid_layer_stays_until_its_last_container_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let image = add(&store, &["app"], &["app"]);
        let folder = store.records().layers[&image.layers[0].chain_id].folder;
        for holder in ["first", "second"] {
            store.hold(holder, vec![folder]).unwrap();
        }
        store.userxattr ^= true;
        for holder in ["first", "second"] {
            store.recover().unwrap();
            assert!(store.records().layers.is_empty());
            assert!(store.layer(folder).is_dir());
            store.release(holder).unwrap();
        }
        assert_eq!(folders(&store), 0);
    }

    #[test]
    fn no_layer_is_removed_while_a_holder_is_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        add(&store, &["app"], &["app"]);
        // Unlike a file mode, a loop also stops root.
        std::os::unix::fs::symlink("loop", dir.path().join("holders/loop")).unwrap();
        store.userxattr ^= true;
        assert!(store.recover().unwrap_err().to_string().contains("holders/loop"));
        assert_eq!(folders(&store), 1);
    }

    #[test]
    fn in_memory_change_is_written_on_sync() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(dir.path()).unwrap());
        let image = add(&store, &["base"], &["base"]);
        let written = || fs::read_to_string(dir.path().join("images.json")).unwrap();
        store.sync().unwrap();
        let before = written();
        store.change_in_memory(|records| records.used(&image.id, 1234));
        assert_eq!(store.records().images[&image.id].used_secs, 1234);
        assert_eq!(written(), before);
        store.sync().unwrap();
        assert!(written().contains("1234"));
    }

    #[test]
    fn open_cleans_up_after_an_interrupted_run() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert!(matches!(Store::open(dir.path()), Err(ContentError::Locked(_))));
        let kept = add(&store, &["kept"], &["kept"]);
        let lost = add(&store, &["lost"], &["lost"]);
        let unsettled = add(&store, &["unsettled"], &["unsettled"]);
        store.sync().unwrap();
        let chain_id = &unsettled.layers[0].chain_id;
        store
            .change(|records| records.layers.get_mut(chain_id).unwrap().boot = Some("another".to_owned()))
            .unwrap();
        store.blobs.remove(&lost.layers[0].blob);
        std::mem::forget(store.work().unwrap());
        fs::create_dir(dir.path().join("layers/99")).unwrap();
        fs::write(dir.path().join("holders/torn"), "").unwrap();
        drop(store);

        let store = Store::open(dir.path()).unwrap();
        let records = store.records();
        assert_eq!(
            records.images.keys().collect::<BTreeSet<_>>(),
            BTreeSet::from([&kept.id, &unsettled.id])
        );
        assert!(
            !records.layers.contains_key(chain_id),
            "an unsynced layer from another boot is dropped"
        );
        assert!(entries(&dir.path().join("work")).unwrap().is_empty());
        assert_eq!(folders(&store), 1);
        assert!(store.holders().is_empty());
        drop(store);

        let (path, copy) = (dir.path().join("images.json"), dir.path().join("images.json.copy"));
        let intact = fs::read_to_string(&path).unwrap();
        let flipped = intact.replace(kept.id.hex(), Digest::of(b"other").hex());
        for (file, content) in [
            (&path, None),
            (&path, Some("")),
            (&path, Some(flipped.as_str())),
            (&path, Some(r#"{"images":{},"layers":{}}"#)),
            (&copy, None),
            (&copy, Some(flipped.as_str())),
        ] {
            content
                .map_or_else(|| fs::remove_file(file), |content| fs::write(file, content))
                .unwrap();
            assert_eq!(
                Store::open(dir.path()).unwrap().records().images,
                records.images,
                "{content:?}"
            );
        }

        fs::remove_file(copy).unwrap();
        fs::write(path, "{\"images\":").unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(*store.records(), Records::default());
        assert!(dir.path().join("images.json.damaged").exists());
    }
}

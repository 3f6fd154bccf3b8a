//! Restore of a snapshot into a data directory, which may hold the state of a stopped member.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use engenho_host::data_dir::DataDir;
use engenho_host::identity;
use engenho_member::keys::{
    DataKey, KeyStore, PREVIOUS_PASSPHRASES_FILE, SNAPSHOT_PASSPHRASE_FILE, WRAPPED_PASSPHRASES_FILE,
};
use engenho_member::os::OsClock;
use engenho_member::settings::ClusterSettings;
use foundation::failure::refused;
use foundation::file::{PRIVATE, sync_directory};
use foundation::paths::{ADDON_EPOCH_FILE, ADDON_HASHES_FILE, ADDONS_DIR};
use futures_util::future::LocalBoxFuture;
use revoada::{MEMBER_FILE, MemberTrust, MembershipView};
use revoada_core::MemberId;
use revoada_core::env::Clock;
use revoada_core::key::SecretKey;
use revoada_log::OsDisk;

use super::file::{self, DecryptedSnapshot};
use super::retention::file_time;
use super::{Manifest, Passphrases, pending};

/// Entries that do not count as a use of the data directory.
const IGNORED: [&str; 8] = [
    "lock",
    "lost+found",
    "volumes",
    "images",
    "snapshots",
    SNAPSHOT_PASSPHRASE_FILE,
    PREVIOUS_PASSPHRASES_FILE,
    WRAPPED_PASSPHRASES_FILE,
];

/// The member's identity, replica and keys, which a restore replaces. `NAME.copy` and `NAME.damaged` belong to `NAME`.
const STATE: [&str; 15] = [
    MEMBER_FILE,
    engenho_host::copied::STAMP_FILE,
    identity::KEY_FILE,
    "raft",
    "replica.id",
    "recovering.json",
    "refused-recovery",
    "departed",
    "chain-fork.json",
    "material.json",
    "cluster-info.json",
    "peers.json",
    "admin.kubeconfig",
    "etcd",
    pending::DIRECTORY,
];

/// Name prefix of the directory into which a snapshot is unpacked.
const STAGING_PREFIX: &str = ".restore-";

/// File that exists while the data directory holds parts of two states.
const INCOMPLETE_FILE: &str = "restore-incomplete";

/// File that exists from the first write of a restore with pending work, until its member starts. Such a data directory
/// has nothing of its own, so the restore can be repeated over it.
const UNSTARTED_FILE: &str = "restore-unstarted";

/// Prepares the start of a member. Fails if a restore into `data_dir` was interrupted, because the member would otherwise
/// create a new cluster there.
pub fn require_complete(data_dir: &Path) -> Result<()> {
    let is_unstarted = is_unstarted(data_dir);
    if data_dir.join(INCOMPLETE_FILE).exists() || (is_unstarted && !data_dir.join(pending::DIRECTORY).exists()) {
        return Err(refused(format!(
            "a restore into {} was interrupted: run {} again",
            data_dir.display(),
            command(is_unstarted)
        )));
    }
    if is_unstarted {
        let removed = std::fs::remove_file(data_dir.join(UNSTARTED_FILE)).and_then(|()| sync_directory(data_dir));
        removed.with_context(|| format!("failed to write into {}", data_dir.display()))?;
    }
    Ok(())
}

fn is_unstarted(data_dir: &Path) -> bool {
    // An earlier release starts the member without removing the file, but counts its boots.
    data_dir.join(UNSTARTED_FILE).exists() && !data_dir.join("boot").exists()
}

/// Returns the command that repeats a restore.
fn command(has_pending: bool) -> &'static str {
    match has_pending {
        true => "`engenho restore --kit FILE`",
        false => "`engenho snapshot restore --replace`",
    }
}

/// Fails unless a restore with pending work may write to `data_dir`. Returns true if it would replace an earlier one,
/// whose member has never started.
pub fn require_vacant(data_dir: &Path) -> Result<bool> {
    let was_reset = || data_dir.join("lock").is_file() && names(data_dir).is_ok_and(|all| !all.iter().any(is_state));
    if is_unstarted(data_dir) || is_unused(data_dir)? || was_reset() {
        return Ok(is_unstarted(data_dir));
    }
    let path = data_dir.display();
    Err(refused(match data_dir.join(pending::DIRECTORY).exists() {
        true => format!(
            "{path} already has a restored member, which finishes the restore by itself: start it, and see `engenho \
             status`; to restore another point, stop it and run `engenho reset --archive` first"
        ),
        false => format!(
            "the data directory {path} is not empty: choose another with --data-dir, or stop its member and run `engenho \
             reset --archive`, which keeps its state and volumes"
        ),
    }))
}

/// The files of [`pending::DIRECTORY`], each with its name.
pub type PendingFiles = Vec<(&'static str, Vec<u8>)>;

/// A snapshot that is ready to be restored.
pub struct Restore<'a> {
    path: &'a Path,
    data_dir: &'a Path,
    replace: bool,
    opened: DecryptedSnapshot,
    data_key: Option<DataKey>,
    keeps_credentials: bool,
    kept_members: Vec<String>,
    pending: Option<PendingFiles>,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The directory with the replaced state, if there was one.
    pub replaced: Option<PathBuf>,
    /// True if the data directory cannot tell what was revoked after the snapshot, so that all credentials end.
    pub ends_credentials: bool,
    /// Names of the members that cannot return, because they may have been expelled after the snapshot.
    pub fenced: Vec<String>,
    /// Descriptions of the revocations that the member applies when it starts.
    pub revocations: Vec<String>,
    /// Descriptions of those that concern the restored member itself, and that it cannot apply.
    pub manual: Vec<String>,
}

impl<'a> Restore<'a> {
    /// Checks that the data directory is unused, and the passphrase. Writes nothing.
    ///
    /// With `replace`, the data directory may be a stopped member's.
    pub fn prepare(path: &'a Path, passphrases: &Passphrases, data_dir: &'a Path, replace: bool) -> Result<Self> {
        if !replace {
            require_unused(data_dir)?;
        }
        Ok(Self {
            path,
            data_dir,
            replace,
            opened: file::open(path, passphrases)?,
            data_key: None,
            keeps_credentials: false,
            kept_members: Vec::new(),
            pending: None,
        })
    }

    /// Like [`Self::prepare`], for a restore that leaves work to its member. The directory must pass [`require_vacant`].
    pub fn with_pending(
        path: &'a Path,
        passphrases: &Passphrases,
        data_dir: &'a Path,
        files: PendingFiles,
    ) -> Result<Self> {
        require_vacant(data_dir)?;
        Ok(Self {
            pending: Some(files),
            ..Self::prepare(path, passphrases, data_dir, true)?
        })
    }

    /// Wraps the restored keys with `data_key`, so that they never reach the disk in plaintext.
    pub fn wrap_keys(&mut self, data_key: DataKey) {
        self.data_key = Some(data_key);
    }

    /// Records the operator's statement that nothing was revoked after the snapshot, so that its credentials stay valid.
    pub fn keep_credentials(&mut self) {
        self.keeps_credentials = true;
    }

    /// Records the operator's statement that these members were neither expelled nor made nodes after the snapshot, so
    /// that they may return.
    pub fn keep_members(&mut self, names: Vec<String>) {
        self.kept_members = names;
    }

    /// Returns the snapshot's manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.opened.manifest
    }

    /// Restores into the data directory, and searches the replaced Raft log for revocations. A damaged snapshot or a full
    /// disk leaves the directory as it was.
    pub fn execute(self) -> LocalBoxFuture<'a, Result<Restored>> {
        Box::pin(async move {
            let lock = Lock::take(self.data_dir)?;
            if self.pending.is_some() {
                return lock.release(require_vacant(self.data_dir).and_then(|_| self.unpack(None)));
            }
            // Either may be damaged, which is a reason to restore, and either may be behind the other.
            let mut views = Vec::from_iter(member_file(self.data_dir));
            if let Some(epoch) = identity::latest_epoch(self.data_dir).filter(|_| self.replace) {
                let disk = Arc::new(OsDisk);
                views.extend(revoada::backup::read_latest_membership_view(disk, self.data_dir, epoch).await);
            }
            lock.release(self.unpack(views.iter().max_by_key(|view| view.version())))
        })
    }

    fn unpack(mut self, known: Option<&MembershipView>) -> Result<Restored> {
        let data_dir = self.data_dir;
        if !self.replace {
            require_unused(data_dir)?;
        }
        let cannot_write = || format!("failed to write into {}: check its free space", data_dir.display());
        for stale in names(data_dir)?.iter().filter(|name| is_staging(name)) {
            std::fs::remove_dir_all(data_dir.join(stale)).with_context(cannot_write)?;
        }
        let staging = tempfile::Builder::new().prefix(STAGING_PREFIX).tempdir_in(data_dir);
        let staging = staging.with_context(cannot_write)?;
        let (dir, secrets) = (staging.path(), self.opened.secrets);
        let key = SecretKey::from_bytes(&secrets.member_key.0);
        let (me, epoch) = (key.member_id(), self.opened.manifest.epoch);
        let view = match revoada::backup::import(Arc::new(OsDisk), dir, me, epoch, &mut self.opened.state) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::TimedOut
                ) =>
            {
                return Err(file::damaged(self.path, &error));
            }
            imported => imported.with_context(cannot_write)?,
        };
        ClusterSettings::of(&view)
            .map_err(|error| refused(format!("failed to restore {}: {error}", self.path.display())))?;
        let mut doubted = Vec::from_iter(view.chain().admitted().iter().map(|(id, it)| (*id, it.name.clone())));
        let is_unknown = |kept: &&String| doubted.iter().all(|(_, name)| name != *kept);
        if let Some(unknown) = self.kept_members.iter().find(is_unknown) {
            let names = Vec::from_iter(doubted.iter().map(|(_, name)| name.as_str())).join(", ");
            return Err(refused(format!(
                "the snapshot has no member {unknown}: pass only some of {names} to --keep-members"
            )));
        }
        identity::store_key(dir, &key)?;
        let key_store = KeyStore::open(dir, me)?;
        if let Some(data_key) = self.data_key {
            key_store.wrap_with(data_key)?;
        }
        key_store.save(secrets.cluster_keys)?;
        if !secrets.peers.is_empty() {
            foundation::file::replace(&dir.join("peers.json"), &secrets.peers, PRIVATE)?;
        }
        if let Some(files) = &self.pending {
            write_pending(dir, files).with_context(cannot_write)?;
            let marked = File::create(data_dir.join(UNSTARTED_FILE)).and_then(|_| sync_directory(data_dir));
            marked.with_context(cannot_write)?;
        }
        let now_ms = OsClock.unix_ms();
        let disk = Arc::new(OsDisk);
        let planned = revoada::backup::keep_superseded(disk, data_dir, known, &view, self.keeps_credentials, now_ms);
        let planned = planned.with_context(cannot_write)?;
        // No block revokes the members that an earlier restore or recovery has fenced, so they are fenced again.
        let was_fenced = |id: &MemberId| known.is_some_and(|known| known.chain().fenced().contains_key(id));
        doubted.retain(|(id, name)| {
            *id != me && !self.kept_members.contains(name) && (planned.ends_credentials || was_fenced(id))
        });
        let (ids, mut fenced): (Vec<MemberId>, Vec<String>) = doubted.into_iter().unzip();
        fenced.sort();
        revoada::backup::fence(&OsDisk, dir, &view, &ids).with_context(cannot_write)?;
        let describe = |is_own: bool| {
            let selected = planned
                .revocations
                .iter()
                .filter(|revocation| (revocation.member() == Some(me)) == is_own);
            selected.map(|revocation| revocation.describe(view.state())).collect()
        };
        mark_addons_as_stale(data_dir).with_context(cannot_write)?;
        let old_dir = data_dir.join(format!("replaced-{}", file_time(now_ms)));
        let has_replaced = swap(data_dir, dir, &old_dir).with_context(|| {
            format!(
                "failed to replace the state in {}: run {} again",
                data_dir.display(),
                command(self.pending.is_some())
            )
        })?;
        if self.pending.is_none() && is_unstarted(data_dir) {
            std::fs::remove_file(data_dir.join(UNSTARTED_FILE)).with_context(cannot_write)?;
        } else if self.pending.is_some() && has_replaced {
            std::fs::remove_dir_all(&old_dir).with_context(cannot_write)?;
        }
        Ok(Restored {
            replaced: (has_replaced && self.pending.is_none()).then_some(old_dir),
            ends_credentials: planned.ends_credentials,
            fenced,
            revocations: describe(false),
            manual: describe(true),
        })
    }
}

fn write_pending(staging: &Path, files: &PendingFiles) -> io::Result<()> {
    let dir = staging.join(pending::DIRECTORY);
    std::fs::DirBuilder::new().mode(0o700).create(&dir)?;
    let mut files = files.iter();
    files.try_for_each(|(name, content)| foundation::file::replace(&dir.join(name), content, PRIVATE))
}

/// The lock of a data directory, whose traces are removed after a failure.
struct Lock<'a> {
    path: &'a Path,
    existed: bool,
    had_lock: bool,
    _held: DataDir,
}

impl<'a> Lock<'a> {
    fn take(path: &'a Path) -> Result<Self> {
        Ok(Self {
            path,
            existed: path.exists(),
            had_lock: path.join("lock").exists(),
            _held: DataDir::open(path)?,
        })
    }

    fn release<T>(self, result: Result<T>) -> Result<T> {
        if result.is_err() && !self.had_lock {
            // These removals fail only if something else was created there, which must then be kept.
            let _ = std::fs::remove_file(self.path.join("lock"));
            let _ = (!self.existed).then(|| std::fs::remove_dir(self.path));
        }
        result
    }
}

/// Returns the names of the voters that a data directory records, or `None` if it cannot be read. After a restore, and
/// until the member starts, these are the snapshot's.
pub fn recorded_voters(data_dir: &Path) -> Option<Vec<String>> {
    let view = member_file(data_dir)?;
    let voters = view.chain().voters().filter_map(|id| view.chain().member(&id));
    Some(voters.map(|voter| voter.name.clone()).collect())
}

fn member_file(data_dir: &Path) -> Option<MembershipView> {
    Some(MemberTrust::load(&OsDisk, &data_dir.join(MEMBER_FILE)).ok()??.0)
}

/// Assigns add-on hashes without an epoch, as earlier builds write them, to a past one. The snapshot's older files would
/// otherwise count as edits and removals, and replace the member's without a conflict.
fn mark_addons_as_stale(data_dir: &Path) -> io::Result<()> {
    let addons = data_dir.join(ADDONS_DIR);
    let epoch = addons.join(ADDON_EPOCH_FILE);
    match addons.join(ADDON_HASHES_FILE).exists() && !epoch.exists() {
        true => foundation::file::replace(&epoch, b"before a restore", PRIVATE),
        false => Ok(()),
    }
}

/// Moves the state in `data_dir` to `old_dir`, and the one in `staging` into its place. Returns false if there was none.
fn swap(data_dir: &Path, staging: &Path, old_dir: &Path) -> io::Result<bool> {
    let marker = data_dir.join(INCOMPLETE_FILE);
    let mut old = names(data_dir)?;
    old.retain(is_state);
    if !old.is_empty() {
        std::fs::create_dir(old_dir)?;
    }
    let was_incomplete = marker.exists();
    File::create(&marker)?;
    sync_directory(data_dir)?;
    for (moved, name) in old.iter().enumerate() {
        if let Err(error) = std::fs::rename(data_dir.join(name), old_dir.join(name)) {
            // A mount point can never be moved, so the old member must remain able to start.
            for name in &old[..moved] {
                std::fs::rename(old_dir.join(name), data_dir.join(name))?;
            }
            std::fs::remove_dir(old_dir)?;
            sync_directory(data_dir)?;
            if !was_incomplete {
                std::fs::remove_file(&marker)?;
            }
            let name = name.to_string_lossy();
            let message = format!("failed to move {name}; if it is a mount point, unmount it first: {error}");
            return Err(io::Error::new(error.kind(), message));
        }
    }
    if !old.is_empty() {
        sync_directory(old_dir)?;
    }
    for name in names(staging)? {
        std::fs::rename(staging.join(&name), data_dir.join(&name))?;
    }
    sync_directory(data_dir)?;
    std::fs::remove_file(marker)?;
    sync_directory(data_dir).map(|()| !old.is_empty())
}

fn names(dir: &Path) -> io::Result<Vec<OsString>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn is_state(name: &OsString) -> bool {
    let name = name.to_string_lossy();
    STATE.contains(&name.trim_end_matches(".copy").trim_end_matches(".damaged"))
}

fn is_staging(name: &OsString) -> bool {
    name.to_string_lossy().starts_with(STAGING_PREFIX)
}

fn is_unused(data_dir: &Path) -> Result<bool> {
    let names = match names(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        names => {
            names.with_context(|| format!("failed to read {}: choose another with --data-dir", data_dir.display()))?
        }
    };
    let is_ignored = |name: &OsString| is_staging(name) || IGNORED.iter().any(|ignored| name == ignored);
    Ok(names.iter().all(is_ignored))
}

fn require_unused(data_dir: &Path) -> Result<()> {
    if is_unused(data_dir)? {
        return Ok(());
    }
    Err(refused(format!(
        "the data directory {} is not empty: stop its member and repeat with --replace, which keeps the old state in a \
         subdirectory and leaves volumes, images, snapshots and their passphrase in place",
        data_dir.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addon_hashes_get_an_epoch_only_if_they_have_none() {
        let root = tempfile::tempdir().unwrap();
        let addons = root.path().join(ADDONS_DIR);
        let epoch_after_restore = || {
            mark_addons_as_stale(root.path()).unwrap();
            std::fs::read_to_string(addons.join(ADDON_EPOCH_FILE)).ok()
        };
        assert_eq!(epoch_after_restore(), None);
        std::fs::create_dir(&addons).unwrap();
        std::fs::write(addons.join(ADDON_HASHES_FILE), "{}").unwrap();
        assert!(epoch_after_restore().is_some());
        std::fs::write(addons.join(ADDON_EPOCH_FILE), "known").unwrap();
        assert_eq!(epoch_after_restore().as_deref(), Some("known"));
    }

    #[test]
    fn restore_with_pending_work_can_be_repeated_only_until_its_member_starts() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path();
        let refusal = |result: Result<()>| result.unwrap_err().to_string();
        assert!(!require_vacant(data).unwrap());
        for name in [UNSTARTED_FILE, "superseded"] {
            File::create(data.join(name)).unwrap();
        }
        assert!(refusal(require_complete(data)).contains("restore --kit"));
        write_pending(data, &vec![("plan", Vec::new())]).unwrap();
        assert!(require_vacant(data).unwrap());
        require_complete(data).unwrap();
        assert!(refusal(require_vacant(data).map(drop)).contains("finishes the restore by itself"));
        std::fs::remove_dir_all(data.join(pending::DIRECTORY)).unwrap();
        assert!(refusal(require_vacant(data).map(drop)).contains("is not empty"));
        File::create(data.join("lock")).unwrap();
        assert!(
            !require_vacant(data).unwrap(),
            "a reset leaves the lock and other files"
        );
        File::create(data.join(MEMBER_FILE)).unwrap();
        require_vacant(data).unwrap_err();
    }

    #[test]
    fn swap_leaves_the_member_whole_if_its_state_cannot_be_moved() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path();
        let files = [MEMBER_FILE, "member.key", "peers.json", "raft/log"];
        std::fs::create_dir(data.join("raft")).unwrap();
        for name in files {
            std::fs::write(data.join(name), "old").unwrap();
        }
        // Like a mount point, a directory cannot be moved into itself.
        let error = swap(data, &data.join("staging"), &data.join("raft/old")).unwrap_err();
        assert!(error.to_string().contains("failed to move raft"), "{error}");
        require_complete(data).unwrap();
        assert!(files.iter().all(|name| data.join(name).is_file()));
    }

    #[test]
    fn swap_moves_only_the_members_state_and_deletes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let [data, staging, old] = ["data", "staging", "data/old"].map(|name| root.path().join(name));
        let stay = [
            "volumes/pvc/table",
            "images/blob",
            "snapshots/a",
            "snapshot.passphrase",
            "addons/a.yaml",
            "notes",
        ];
        let state = [
            "raft/epoch-1/log",
            "member.key",
            "member.key.copy",
            "material.json.damaged",
            "departed",
        ];
        let write = |dir: &Path, name: &str, text: &str| {
            std::fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            std::fs::write(dir.join(name), text).unwrap();
        };
        let read = |dir: &Path, name: &str| std::fs::read_to_string(dir.join(name)).ok();
        stay[..4].iter().for_each(|name| write(&data, name, "old"));
        require_unused(&data).unwrap();
        stay.iter().chain(&state).for_each(|name| write(&data, name, "old"));
        assert!(require_unused(&data).unwrap_err().to_string().contains("--replace"));

        swap(&data, &staging, &root.path().join("interrupted")).unwrap_err();
        assert!(require_complete(&data).unwrap_err().to_string().contains("interrupted"));
        state.iter().for_each(|name| write(&data, name, "old"));
        write(&staging, "member.key", "new");
        assert!(swap(&data, &staging, &old).unwrap());
        require_complete(&data).unwrap();
        assert!(stay.iter().all(|name| read(&data, name).as_deref() == Some("old")));
        assert!(state.iter().all(|name| read(&old, name).as_deref() == Some("old")));
        assert_eq!(
            state.map(|name| read(&data, name)),
            [None, Some("new".into()), None, None, None]
        );
    }
}

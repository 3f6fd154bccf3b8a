//! Atomic, durable replacement of files.
//!
//! New content goes to a hidden temporary file beside the target, which is synced and renamed over it. A writer holds a
//! lock on its temporary file, so an unlocked one is the leftover of a crash. The next write to the same target removes
//! it, and so does [`remove_leftovers`].

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// Mode of a file that everybody can read.
pub const PUBLIC: u32 = 0o644;

const SUFFIX: &str = ".engenho-tmp";
/// Bytes of the target's name in the temporary file's name, which must stay within `NAME_MAX`.
const NAME_BYTES_MAX: usize = 200;
/// Concurrent writers of one target.
const WRITERS_MAX: u32 = 256;

/// Replaces the file at `path`. After a crash it has the old or the new content, and after `Ok` the new one.
///
/// `mode` is not subject to the umask. The directory must exist. A symlink at `path` is replaced: see [`resolve`].
pub fn replace(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    let content = content.as_ref();
    may_hang(|| Staged::with_content(path, content, mode)?.commit())
}

/// Runs `work`, which waits for a disk. A worker thread of Tokio first hands its other tasks to another thread, so that
/// a hung disk stops only the calling task.
pub fn may_hang<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// [`replace`] without fsync, for files that mean nothing after a reboot. A power cut can leave the file empty.
pub fn replace_volatile(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    Staged::with_content(path, content.as_ref(), mode)?.commit_volatile()
}

/// Follows the symlinks in `path`, so that a write keeps a link that an operator made. Returns a missing path as it is.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(path.to_owned()),
        resolved => resolved,
    }
}

/// Renames a directory or an already synced file, and syncs the directory that receives it.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(directory_of(to))
}

/// Makes the entries of `directory` durable. Succeeds on file systems that cannot sync a directory, such as SMB shares.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Returns whether `name` is that of a temporary file of this module. Code that lists a directory skips these.
pub fn is_temporary(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".") && name.as_bytes().ends_with(SUFFIX.as_bytes())
}

/// Removes the temporary files that crashed writers left in `directory`, which need not exist. Running writers keep
/// theirs. Call it at start for a directory whose file names do not recur.
pub fn remove_leftovers(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if is_temporary(&entry.file_name()) {
            remove_if_abandoned(&entry.path());
        }
    }
    Ok(())
}

/// The future content of a file, for content that is streamed. Dropping it without a commit removes the temporary file.
#[derive(Debug)]
pub struct Staged {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    mode: u32,
    is_renamed: bool,
}

impl Staged {
    /// Creates an empty temporary file for `target`. It is private until the commit gives it `mode`.
    pub fn create(target: &Path, mode: u32) -> io::Result<Self> {
        let name = target
            .file_name()
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "the path has no file name"))?;
        for slot in 0..WRITERS_MAX {
            let temporary = target.with_file_name(temporary_name(name, slot));
            remove_if_abandoned(&temporary);
            if let Some(file) = create_locked(&temporary)? {
                return Ok(Self {
                    file,
                    temporary,
                    target: target.to_owned(),
                    mode,
                    is_renamed: false,
                });
            }
        }
        Err(io::Error::new(
            ErrorKind::AlreadyExists,
            format!("{WRITERS_MAX} temporary files are in the way: remove the files named .*{SUFFIX}"),
        ))
    }

    fn with_content(target: &Path, content: &[u8], mode: u32) -> io::Result<Self> {
        let mut staged = Self::create(target, mode)?;
        staged.write_all(content)?;
        Ok(staged)
    }

    /// Returns the temporary file, which is open for reading and writing.
    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Returns the path of the temporary file.
    pub fn path(&self) -> &Path {
        &self.temporary
    }

    /// Syncs the content, and replaces the target with it.
    pub fn commit(mut self) -> io::Result<()> {
        self.set_mode()?;
        self.file.sync_all()?;
        self.rename()?;
        sync_directory(directory_of(&self.target))
    }

    /// [`Staged::commit`] under another name in the same directory, for a file that is named after its content.
    pub fn commit_as(mut self, name: &str) -> io::Result<()> {
        self.target.set_file_name(name);
        self.commit()
    }

    /// [`Staged::commit`] without fsync. See [`replace_volatile`].
    pub fn commit_volatile(mut self) -> io::Result<()> {
        self.set_mode()?;
        self.rename()
    }

    fn set_mode(&self) -> io::Result<()> {
        // A private file needs no chmod, which FAT and SMB refuse.
        match self.mode {
            PRIVATE => Ok(()),
            mode => self.file.set_permissions(Permissions::from_mode(mode)),
        }
    }

    fn rename(&mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.target)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Write for Staged {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.temporary);
        }
        // A child that was forked meanwhile shares the lock, so closing the file would not release it.
        let _ = self.file.unlock();
    }
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn temporary_name(target: &OsStr, slot: u32) -> OsString {
    let target = target.to_string_lossy();
    let target = &target[..target.floor_char_boundary(NAME_BYTES_MAX)];
    format!(".{target}.{slot}{SUFFIX}").into()
}

/// Returns `None` if another writer has the name, or removed the file before it was locked.
fn create_locked(path: &Path) -> io::Result<Option<File>> {
    let mut options = OpenOptions::new();
    let file = match options.read(true).write(true).create_new(true).mode(PRIVATE).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(None),
        file => file?,
    };
    Ok(match file.try_lock() {
        Ok(()) => is_at(&file, path).then_some(file),
        Err(TryLockError::WouldBlock) => None,
        // The file system has no locks, so nobody takes the file for a leftover either.
        Err(TryLockError::Error(_)) => Some(file),
    })
}

/// Only the holder of a temporary file's lock removes or renames it.
fn remove_if_abandoned(path: &Path) {
    // NFS grants an exclusive lock only on a file that is open for writing.
    let mut options = OpenOptions::new();
    if let Ok(file) = options
        .write(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
        && file.try_lock().is_ok()
        && is_at(&file, path)
    {
        let _ = fs::remove_file(path);
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::symlink_metadata(path)) {
        (Ok(open), Ok(named)) => (open.dev(), open.ino()) == (named.dev(), named.ino()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[allow(clippy::disallowed_methods)]
    async fn other_tasks_run_while_one_hangs() {
        let (release, released) = std::sync::mpsc::channel();
        let hung = tokio::spawn(async move {
            tokio::spawn(async move { release.send(()) });
            may_hang(|| released.recv_timeout(std::time::Duration::from_secs(60)))
        });
        assert_eq!(hung.await.unwrap(), Ok(()));
    }

    #[test]
    fn replace_sets_content_and_mode_and_removes_a_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        replace(&path, "old", PRIVATE).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);
        fs::write(dir.path().join(temporary_name("state".as_ref(), 0)), "torn").unwrap();
        replace(&path, "new", 0o666).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o666);
        assert_eq!(names(dir.path()), ["state"]);
    }

    #[test]
    fn failed_or_dropped_write_keeps_the_target_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        replace(&path, "old", PRIVATE).unwrap();
        drop(Staged::with_content(&path, b"new", PRIVATE).unwrap());
        fs::create_dir(dir.path().join("directory")).unwrap();
        replace(&dir.path().join("directory"), "new", PRIVATE).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["directory", "state"]);
    }

    #[test]
    fn remove_leftovers_spares_running_writers_and_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let running = Staged::with_content(&dir.path().join("a"), b"a", PRIVATE).unwrap();
        fs::write(dir.path().join(temporary_name("b".as_ref(), 3)), "torn").unwrap();
        fs::write(dir.path().join(".notes.tmp"), "mine").unwrap();
        remove_leftovers(dir.path()).unwrap();
        running.commit().unwrap();
        assert_eq!(names(dir.path()), [".notes.tmp", "a"]);
    }

    #[test]
    fn concurrent_writers_never_mix_their_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("state");
        std::thread::scope(|scope| {
            for byte in 0..4_u8 {
                scope.spawn(move || {
                    for _ in 0..300 {
                        replace_volatile(path, [byte; 512], PRIVATE).unwrap();
                        let content = fs::read(path).unwrap();
                        assert_eq!(content, [content[0]; 512]);
                    }
                });
            }
        });
        assert_eq!(names(dir.path()), ["state"]);
    }

    #[test]
    fn symlink_at_the_temporary_name_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("state"), dir.path().join("other"));
        fs::write(&other, "other").unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join(temporary_name("state".as_ref(), 0))).unwrap();
        replace(&path, "new", PRIVATE).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn longest_name_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let name = "€".repeat(85);
        replace(&dir.path().join(&name), "new", PRIVATE).unwrap();
        assert_eq!(names(dir.path()), [name]);
    }
}

//! The processes of a pod: the disk space that they hold, signals, and their file size limit. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foundation::mountinfo;
use procfs::process::{LimitValue, Process};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::disk;

/// The process IDs of each container of a pod.
#[derive(Debug, Default)]
pub(super) struct Processes(pub Vec<Vec<i32>>);

/// A file that has no name any more, and that a process holds open.
#[derive(Debug)]
pub(super) struct DeletedFile {
    /// Its former path in the container.
    pub path: PathBuf,
    pub inode: u64,
    pub bytes: u64,
}

/// Returns the directory with the writable layer of the root file system in a mount table. In every runtime, that is
/// the parent of overlayfs's `upperdir`, and holds nothing of other containers.
fn layer_in(table: &[u8]) -> Option<PathBuf> {
    let mounts = mountinfo::parse(table);
    let root = mounts.iter().rfind(|mount| mount.point == Path::new("/"))?;
    let parent = |key: &str| {
        let mut options = root.super_options.split(',');
        Path::new(options.find_map(|option| option.strip_prefix(key))?).parent()
    };
    let layer = parent("upperdir=").filter(|layer| Some(*layer) == parent("workdir="))?;
    // It is named after its container or snapshot.
    let name = layer.file_name()?.as_bytes();
    (layer.is_absolute() && name.iter().all(u8::is_ascii_hexdigit)).then(|| layer.to_owned())
}

impl Processes {
    fn all(&self) -> impl Iterator<Item = i32> {
        self.0.iter().flatten().copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Returns the directories of the containers' writable layers.
    pub(crate) fn layers(&self) -> Vec<PathBuf> {
        let layer_of = |pid: &i32| layer_in(&fs::read(format!("/proc/{pid}/mountinfo")).ok()?);
        Vec::from_iter(
            self.0
                .iter()
                .filter_map(|container| container.iter().find_map(layer_of)),
        )
    }

    /// Returns the deleted files that are open on the file system of `directory`.
    pub(crate) fn deleted_files(&self, directory: &Path) -> Vec<DeletedFile> {
        let Ok(own) = disk::space(directory) else {
            return Vec::new();
        };
        let mut seen = BTreeSet::new();
        let inspect = |link: PathBuf| {
            // The link comes first, because a look at any other file could wait for a network file system.
            let path = fs::read_link(&link).ok()?;
            path.as_os_str().as_bytes().strip_suffix(b" (deleted)")?;
            let file = fs::metadata(&link).ok().filter(|file| file.nlink() == 0)?;
            // overlayfs has devices of its own, but reports the size of the disk below.
            let space = disk::space(&link).ok()?;
            let is_here = space.capacity == own.capacity && seen.insert((file.dev(), file.ino()));
            is_here.then(|| DeletedFile {
                path,
                inode: file.ino(),
                bytes: file.blocks() * 512,
            })
        };
        Vec::from_iter(self.descriptors().filter_map(inspect))
    }

    /// Returns the bytes of the open files below a path in the containers, by inode. Deleted files are left out.
    pub(crate) fn open_files(&self, mount: &Path) -> BTreeMap<u64, u64> {
        let inspect = |link: PathBuf| {
            fs::read_link(&link).ok().filter(|path| path.starts_with(mount))?;
            let file = fs::metadata(&link).ok().filter(|file| file.nlink() > 0)?;
            Some((file.ino(), file.blocks() * 512))
        };
        BTreeMap::from_iter(self.descriptors().filter_map(inspect))
    }

    fn descriptors(&self) -> impl Iterator<Item = PathBuf> {
        let lists = self
            .all()
            .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
        lists.flatten().flatten().map(|link| link.path())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        for pid in self.all().filter_map(Pid::from_raw) {
            // The process may have exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Lifts the file size limit of zero with which the containers were started.
    ///
    /// # Errors
    /// A process has another user, and the kubelet lacks `CAP_SYS_RESOURCE`.
    pub(crate) fn allow_writes(&self) -> io::Result<()> {
        for pid in self.all() {
            let Ok(limits) = Process::new(pid).and_then(|process| process.limits()) else {
                continue;
            };
            let maximum = match (limits.max_file_size.soft_limit, limits.max_file_size.hard_limit) {
                (LimitValue::Value(0), LimitValue::Unlimited) => None,
                (LimitValue::Value(0), LimitValue::Value(bytes @ 1..)) => Some(bytes),
                _ => continue,
            };
            let Some(pid) = Pid::from_raw(pid) else { continue };
            let limit = Rlimit {
                current: maximum,
                maximum,
            };
            match prlimit(Some(pid), Resource::Fsize, limit) {
                Ok(_) | Err(rustix::io::Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_is_the_directory_of_one_container() {
        let layer = |options: &str| layer_in(format!("9 8 0:5 / / rw - overlay overlay {options}\n").as_bytes());
        let own = layer("rw,lowerdir=/l,upperdir=/c/4af/upper,workdir=/c/4af/work");
        assert_eq!(own, Some("/c/4af".into()));
        assert_eq!(layer("rw,upperdir=/var/lib/upper,workdir=/var/lib/work"), None);
        assert_eq!(layer("rw,upperdir=/c/1/fs,workdir=/c/2/work"), None);
        assert_eq!(layer("rw"), None);
    }

    #[test]
    fn deleted_file_counts_once_while_it_is_open() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("log");
        fs::write(&path, vec![1; 1 << 20]).unwrap();
        let open = [fs::File::open(&path).unwrap(), fs::File::open(&path).unwrap()];
        let inode = open[0].metadata().unwrap().ino();
        let own = Processes(vec![vec![std::process::id().try_into().unwrap()]]);
        let count = || {
            let files = own.deleted_files(home.path());
            let is_it = |file: &&DeletedFile| file.inode == inode && file.path.to_string_lossy().contains("/log");
            files.iter().filter(is_it).count()
        };
        let named = || own.open_files(&home.path().canonicalize().unwrap()).len();
        assert_eq!((count(), named()), (0, 1));
        fs::remove_file(&path).unwrap();
        assert_eq!((count(), named()), (1, 0));
        drop(open);
        assert_eq!(count(), 0);
    }
}

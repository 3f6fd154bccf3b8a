//! Creation of the entries of a stream. Each is created exclusively, in the handle of its folder, so no link is followed.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_restic::{Entry, EntryKind};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use serde::Serialize;

/// The folder beside the target in which it is put together. A repeated command removes that of a killed one.
const WORK: &str = ".engenho-restore";
/// A block of zeros becomes a hole.
const BLOCK_BYTES: usize = 64 << 10;

/// The totals of a restore.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Written {
    /// The number of regular files.
    pub files: u64,
    /// The sum of their lengths.
    pub bytes: u64,
    /// The number of symbolic links, whose targets are as they were.
    pub links: u64,
    /// The number of devices, pipes and sockets, which are left out.
    pub skipped: u64,
}

pub(super) struct Writer {
    out: File,
    name: OsString,
    work_path: PathBuf,
    work: File,
    /// The latest entry and its folders, outermost first. Their metadata is set last.
    open: Vec<(File, Entry)>,
    /// True if the stream has the entries of the target, and not the target itself.
    is_whole: bool,
    offset: u64,
    written: Written,
}

fn open_folder(parent: &File, name: &OsStr) -> Result<File> {
    rustix::fs::mkdirat(parent, name, Mode::RWXU)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?.into())
}

fn owner(entry: &Entry) -> Option<(Uid, Gid)> {
    let (user, group) = entry.owner;
    let is_possible = rustix::process::geteuid().is_root() && user != u32::MAX && group != u32::MAX;
    is_possible.then(|| (Uid::from_raw(user), Gid::from_raw(group)))
}

/// Renames unless the new name exists.
fn rename(from: &File, old: &OsStr, to: &File, new: &OsStr) -> Result<(), Errno> {
    match rustix::fs::renameat_with(from, old, to, new, RenameFlags::NOREPLACE) {
        // The file system lacks that flag.
        Err(Errno::INVAL) if rustix::fs::statat(to, new, AtFlags::SYMLINK_NOFOLLOW).err() == Some(Errno::NOENT) => {
            rustix::fs::renameat(from, old, to, new)
        }
        renamed => renamed,
    }
}

impl Writer {
    pub(super) fn create(target: &Path, is_whole: bool) -> Result<Self> {
        let (directory, name) = target.parent().zip(target.file_name()).context("it has no name")?;
        fs::create_dir_all(directory)?;
        let out = File::open(directory)?;
        let work_name = format!(
            "{WORK}-{:.100}",
            name.display().to_string().escape_default().to_string()
        );
        let work_path = directory.join(&work_name);
        match fs::remove_dir_all(&work_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
        let mut writer = Self {
            work: open_folder(&out, work_name.as_ref())?,
            out,
            name: name.to_owned(),
            work_path,
            open: Vec::new(),
            is_whole: false,
            offset: 0,
            written: Written::default(),
        };
        if is_whole {
            let own = writer.work.metadata()?;
            writer.add(Entry {
                depth: 0,
                name: name.as_bytes().to_vec(),
                kind: EntryKind::Folder,
                mode: 0o700,
                owner: (own.uid(), own.gid()),
                modified: (own.mtime(), 0),
            })?;
            writer.is_whole = true;
        }
        Ok(writer)
    }

    /// Sets the metadata of the open entries at or below a depth.
    fn close(&mut self, depth: usize) -> Result<()> {
        for (file, entry) in self.open.split_off(depth.min(self.open.len())).into_iter().rev() {
            let is_folder = entry.kind == EntryKind::Folder;
            if !is_folder {
                file.set_len(self.offset)?;
            }
            // A share may squash root, or have no owners and modes.
            let tolerate = |result| match result {
                Err(Errno::PERM | Errno::INVAL | Errno::NOTSUP) => Ok(()),
                result => result,
            };
            if let Some((user, group)) = owner(&entry) {
                tolerate(rustix::fs::fchown(&file, Some(user), Some(group)))?;
            }
            // Its owner can then move and remove it.
            let mode = entry.mode & 0o777 | if is_folder { 0o700 } else { 0 };
            tolerate(rustix::fs::fchmod(&file, Mode::from_raw_mode(mode)))?;
            let time = Timespec {
                tv_sec: entry.modified.0,
                tv_nsec: entry.modified.1.max(0).into(),
            };
            let times = Timestamps {
                last_access: time,
                last_modification: time,
            };
            tolerate(rustix::fs::futimens(&file, &times))?;
        }
        Ok(())
    }

    pub(super) fn add(&mut self, entry: Entry) -> Result<()> {
        let depth = entry.depth.saturating_add(self.is_whole.into());
        self.close(depth)?;
        let name = OsStr::from_bytes(&entry.name);
        let is_in_folder =
            self.open.len() == depth && self.open.last().is_none_or(|(_, last)| last.kind == EntryKind::Folder);
        let is_plain = Path::new(name).file_name() == Some(name);
        ensure!(
            is_in_folder && is_plain && (depth > 0 || name == self.name),
            "the backup has the invalid entry {name:?}: run `engenho volume check`"
        );
        let parent = self.open.last().map_or(&self.work, |(folder, _)| folder);
        match &entry.kind {
            EntryKind::Folder => self.open.push((open_folder(parent, name)?, entry)),
            EntryKind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = rustix::fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?;
                self.open.push((file.into(), entry));
                self.offset = 0;
                self.written.files += 1;
            }
            EntryKind::Link(target) => {
                rustix::fs::symlinkat(OsStr::from_bytes(target), parent, name)?;
                self.written.links += 1;
            }
            EntryKind::Special => {
                ensure!(depth > 0, "it is a device, a pipe or a socket, which has no content");
                self.written.skipped += 1;
            }
        }
        Ok(())
    }

    /// Appends to the latest file, and returns the bytes of all files so far.
    pub(super) fn write(&mut self, data: &[u8]) -> Result<u64> {
        let file = self.open.last().filter(|(_, entry)| entry.kind == EntryKind::File);
        let (file, _) = file.context("the backup has content outside a file")?;
        for block in data.chunks(BLOCK_BYTES) {
            if block.iter().any(|byte| *byte != 0) {
                file.write_all_at(block, self.offset)?;
            }
            self.offset += block.len() as u64;
        }
        self.written.bytes += data.len() as u64;
        Ok(self.written.bytes)
    }

    /// Puts the target in place, after it has renamed the present one to `aside`.
    pub(super) fn commit(mut self, aside: Option<&Path>) -> Result<Written> {
        self.close(0)?;
        rustix::fs::syncfs(&self.work)?;
        if let Some(aside) = aside.and_then(Path::file_name) {
            rename(&self.out, &self.name, &self.out, aside)?;
        }
        rename(&self.work, &self.name, &self.out, &self.name)?;
        self.out.sync_all()?;
        Ok(self.written)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.work_path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_entry_leads_out_of_the_target() {
        let home = tempfile::tempdir().unwrap();
        let entry = |depth, name: &str, kind| Entry {
            depth,
            name: name.into(),
            kind,
            mode: 0o644,
            owner: (0, 0),
            modified: (0, 0),
        };
        for (depth, name) in [
            (0, ".."),
            (0, "."),
            (0, ""),
            (0, "../x"),
            (0, "link/x"),
            (0, "link"),
            (1, "x"),
            (9, "x"),
        ] {
            let mut writer = Writer::create(&home.path().join("out/data"), true).unwrap();
            let outside = home.path().as_os_str().as_bytes().to_vec();
            writer.add(entry(0, "link", EntryKind::Link(outside))).unwrap();
            assert!(writer.add(entry(depth, name, EntryKind::File)).is_err(), "{name}");
            drop(writer);
            assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
            assert_eq!(fs::read_dir(home.path().join("out")).unwrap().count(), 0);
        }
    }
}

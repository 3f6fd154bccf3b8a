//! File operations in a member's add-ons directory. None of them overwrites or deletes a manifest without keeping it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Error, ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use foundation::file;

use crate::manifest::FILE_BYTES_MAX;
use crate::secret;
use crate::skip::SKIP;

/// Subdirectory for the last version of each removed file.
pub(crate) const REMOVED: &str = ".removed";
/// Subdirectory for earlier versions of files, as `NAME.UNIX_MS`.
const REPLACED: &str = ".replaced";
pub(crate) const CONFLICT: &str = ".conflict";
/// A file is written under this name first. It is hidden, so that it cannot be a temporary file of the user.
const STAGED: &str = ".staged";

/// Maximum number of manifests in the directory.
const FILES_MAX: usize = 1_000;
/// Maximum number of entries of any kind in the directory.
const ENTRIES_MAX: usize = 10_000;
/// Maximum number of nested subfolders.
const DEPTH_MAX: usize = 16;
/// Maximum number of earlier versions of one file.
const VERSIONS_MAX: usize = 10;
/// Maximum size of the earlier versions of all files.
const REPLACED_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of the host's file descriptors that are searched for writers.
const DESCRIPTORS_MAX: usize = 200_000;

/// The inode, size and ctime of a file, after following symlinks.
pub(crate) type Stamp = (u64, u64, i64, i64);
/// Paths with their stamps. A dangling symlink has none. `PATH/` stands for a subfolder whose files are unknown.
pub(crate) type Listing = BTreeMap<String, Option<Stamp>>;

fn stamp(found: &fs::Metadata) -> Stamp {
    (found.ino(), found.size(), found.ctime(), found.ctime_nsec())
}

pub(crate) struct Folder(pub PathBuf);

impl Folder {
    /// Lists the manifests, conflict files and `.skip` files. A missing directory has none.
    pub(crate) fn list(&self, with_subfolders: bool) -> std::io::Result<Listing> {
        let (mut listing, mut count) = (Listing::new(), 0);
        // Each folder's prefix, and whether a symlink leads to it. As on k3s, further ones are not followed from there.
        let mut folders = vec![(String::new(), false)];
        while let Some((prefix, is_linked)) = folders.pop() {
            let entries = match fs::read_dir(self.0.join(&prefix)) {
                Err(error) if error.kind() == ErrorKind::NotFound && prefix.is_empty() => break,
                Err(error) if !prefix.is_empty() => return Err(Error::other(format!("{prefix}: {error}"))),
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let path = format!("{prefix}{name}");
                let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
                let is_followed = is_link && !is_linked && !self.is_within(&entry.path());
                let may_be_folder = is_followed || entry.file_type().is_ok_and(|kind| kind.is_dir());
                if name.starts_with('.') {
                    // Hidden files and folders are never add-ons.
                } else if name.ends_with(SKIP) || secret::is_manifest(name.trim_end_matches(CONFLICT)) {
                    let stamp = self.stamp(&path);
                    listing.insert(path, stamp);
                } else if may_be_folder && self.0.join(format!("{path}{SKIP}")).symlink_metadata().is_err() {
                    match fs::read_dir(entry.path()).map(|mut entries| entries.next().is_none()) {
                        Err(error) if error.kind() == ErrorKind::NotADirectory => {}
                        // The target of such a link may be a file system that is not mounted.
                        Err(_) | Ok(true) if is_link => drop(listing.insert(path + "/", None)),
                        _ if !with_subfolders => drop(listing.insert(path + "/", None)),
                        _ => folders.push((path + "/", is_linked || is_link)),
                    }
                }
                count += 1;
                if listing.len() > FILES_MAX || count > ENTRIES_MAX || prefix.matches('/').count() > DEPTH_MAX {
                    return Err(Error::other(format!(
                        "it has more than {FILES_MAX} manifests, {ENTRIES_MAX} entries or {DEPTH_MAX} levels; combine \
                         manifests into fewer files"
                    )));
                }
            }
        }
        Ok(listing)
    }

    /// Writes the `.skip` file of a subfolder.
    pub(crate) fn skip(&self, subfolder: &str) -> std::io::Result<()> {
        let marker = self.0.join(format!("{subfolder}{SKIP}"));
        file::replace(&marker, crate::skip::SUBFOLDER_NOTE.as_bytes(), file::PRIVATE)
    }

    /// Returns whether a link leads to this directory or a parent, through which every file would be listed twice.
    fn is_within(&self, link: &Path) -> bool {
        matches!((self.0.canonicalize(), link.canonicalize()), (Ok(own), Ok(target)) if own.starts_with(&target))
    }

    /// Fails if a symlink leads to the folder of a file. Its target, such as a Git checkout, is not ours to change.
    pub(crate) fn require_unlinked(&self, name: &str) -> Result<()> {
        let mut folders = name.match_indices('/').map(|(at, _)| &name[..at]);
        match folders.find(|folder| self.0.join(folder).is_symlink()) {
            Some(link) => bail!("it changed on another member, and {link} is a symlink: make the same change there"),
            None => Ok(()),
        }
    }

    pub(crate) fn stamp(&self, name: &str) -> Option<Stamp> {
        fs::metadata(self.0.join(name)).ok().as_ref().map(stamp)
    }

    /// Opens the directory and returns a path that follows it across renames, or `None` if it no longer matches
    /// `listing`. Otherwise, moving the directory during a sync would write the state into a new directory, whose files
    /// would count as removed.
    pub(crate) fn pin(&self, listing: &Listing, with_subfolders: bool) -> Result<Option<(fs::File, Self)>> {
        let open = fs::create_dir_all(&self.0).and_then(|()| fs::File::open(&self.0));
        let open = open.with_context(|| format!("failed to open {}", self.0.display()))?;
        let folder = Self(format!("/proc/self/fd/{}", open.as_raw_fd()).into());
        Ok((folder.list(with_subfolders)? == *listing).then_some((open, folder)))
    }

    /// Reads a regular file. It never opens a device, or waits for the writer of a FIFO.
    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>> {
        let path = self.0.join(name);
        let found = fs::metadata(&path)?;
        ensure!(found.is_file(), "not a regular file");
        ensure!(
            found.len() <= FILE_BYTES_MAX,
            "the file is larger than 16 MiB: split it"
        );
        let flags = rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::NOCTTY;
        let file = fs::File::options()
            .read(true)
            .custom_flags(flags.bits().cast_signed())
            .open(path)?;
        let mut content = Vec::with_capacity(found.len() as usize);
        (&file).take(FILE_BYTES_MAX).read_to_end(&mut content)?;
        ensure!(
            stamp(&file.metadata()?) == stamp(&found),
            "the file changed while it was read"
        );
        Ok(content)
    }

    /// Returns the names of the files that a process of this host has open for writing, as a shell does for `>`.
    pub(crate) fn open_for_writing(&self, listing: &Listing) -> BTreeSet<String> {
        let resolve = |name: &'_ String| Some((fs::canonicalize(self.0.join(name)).ok()?, name.clone()));
        let names: BTreeMap<PathBuf, String> = listing.keys().filter_map(resolve).collect();
        let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
        let is_process = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().parse::<u32>().is_ok();
        let descriptors = entries(Path::new("/proc"))
            .filter(is_process)
            .flat_map(|process| entries(&process.path().join("fd")));
        // The link is not followed, because its target may be on a file system that hangs. Its own mode is the access mode.
        let written = |descriptor: fs::DirEntry| {
            let name = names.get(&fs::read_link(descriptor.path()).ok()?)?;
            (descriptor.metadata().ok()?.mode() & 0o200 != 0).then(|| name.clone())
        };
        descriptors.take(DESCRIPTORS_MAX).filter_map(written).collect()
    }

    /// Writes one of the manager's own files.
    pub(crate) fn write_state(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.0.join(name);
        // The temporary file of earlier releases.
        let _ = fs::remove_file(path.with_extension("tmp"));
        fs::create_dir_all(&self.0)
            .and_then(|()| file::replace(&path, content, file::PRIVATE))
            .with_context(|| format!("failed to write {name}"))
    }

    /// Writes a manifest. Its present version is moved to `keep_as`, or else among the earlier versions.
    pub(crate) fn write(&self, name: &str, content: &[u8], keep_as: Option<&str>, now_ms: u64) -> Result<()> {
        self.write_state(STAGED, content)?;
        match keep_as {
            Some(other) => self.rename(name, other, now_ms),
            None => Ok(()),
        }?;
        self.rename(STAGED, name, now_ms)
    }

    /// Adds a version that only the cluster still has to the earlier versions of a file.
    pub(crate) fn keep(&self, name: &str, content: &[u8], now_ms: u64) -> Result<()> {
        self.write_state(STAGED, content)?;
        self.archive(STAGED, name, now_ms)
    }

    /// Renames a file. A file that is in the way is moved among the earlier versions.
    pub(crate) fn rename(&self, from: &str, to: &str, now_ms: u64) -> Result<()> {
        let name = to.strip_prefix(REMOVED).map_or(to, |rest| rest.trim_start_matches('/'));
        let parent = match to.rsplit_once('/') {
            Some((subdirectory, _)) => self.create(subdirectory)?,
            None => self.0.clone(),
        };
        if self.0.join(to).symlink_metadata().is_ok() {
            self.archive(to, name, now_ms)?;
        }
        fs::rename(self.0.join(from), self.0.join(to)).with_context(|| format!("failed to write {to}"))?;
        if parent != self.0 {
            file::sync_directory(&parent)?;
        }
        Ok(file::sync_directory(&self.0)?)
    }

    fn create(&self, subdirectory: &str) -> Result<PathBuf> {
        let path = self.0.join(subdirectory);
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.with_context(|| format!("failed to create {subdirectory}"))?;
        Ok(path)
    }

    /// Moves a file among the earlier versions of `name`, and deletes the oldest versions beyond the limits.
    fn archive(&self, from: &str, name: &str, now_ms: u64) -> Result<()> {
        let directory = self.create(REPLACED)?;
        let version = |entry: fs::DirEntry| {
            let full = entry.file_name().into_string().ok()?;
            let (name, time_ms) = full.rsplit_once('.')?;
            Some((
                time_ms.parse::<u64>().ok()?,
                name.to_owned(),
                entry.metadata().ok()?.len(),
                entry.path(),
            ))
        };
        let mut versions: Vec<_> = fs::read_dir(&directory)?.flatten().filter_map(version).collect();
        versions.sort_unstable();
        // The new version sorts last, whatever the clock says.
        let time_ms = versions
            .last()
            .map_or(now_ms, |last| now_ms.max(last.0.saturating_add(1)));
        let name = name.replace('/', "_");
        let name = &name[..name.floor_char_boundary(230)];
        fs::rename(self.0.join(from), directory.join(format!("{name}.{time_ms}")))
            .with_context(|| format!("failed to move {from} to {REPLACED}"))?;
        let (mut counts, mut total_bytes) = (BTreeMap::from([(name.to_owned(), 1)]), FILE_BYTES_MAX);
        for (_, name, bytes, path) in versions.into_iter().rev() {
            let count = counts.entry(name).or_insert(0);
            *count += 1;
            if *count > VERSIONS_MAX || total_bytes + bytes > REPLACED_BYTES_MAX {
                let _ = fs::remove_file(path);
            } else {
                total_bytes += bytes;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_writes_its_state_to_the_directory_that_it_listed() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, moved) = (Folder(dir.path().join("addons")), dir.path().join("moved"));
        folder.write("a.yaml", b"", None, 0).unwrap();
        let listing = folder.list(true).unwrap();
        let (_open, pinned) = folder.pin(&listing, true).unwrap().unwrap();
        fs::rename(&folder.0, &moved).unwrap();
        pinned.write_state(".state", b"{}").unwrap();
        assert!(moved.join(".state").exists() && !folder.0.exists());

        // The directory reappears after it was listed as missing.
        let empty = folder.list(true).unwrap();
        fs::rename(&moved, &folder.0).unwrap();
        assert!(folder.pin(&empty, true).unwrap().is_none());
    }

    #[test]
    fn write_keeps_the_latest_versions_and_the_users_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder(dir.path().to_owned());
        fs::write(dir.path().join("a.tmp"), "mine").unwrap();
        for version in 0..15 {
            folder
                .write("a.yaml", &[version], None, 1_000 - u64::from(version))
                .unwrap();
        }
        let kept = fs::read_dir(dir.path().join(REPLACED)).unwrap();
        let kept: BTreeSet<u8> = kept.map(|entry| fs::read(entry.unwrap().path()).unwrap()[0]).collect();
        assert_eq!(kept, (4..14).collect());
        assert_eq!(folder.read("a.tmp").unwrap(), b"mine");
    }

    #[test]
    fn links_to_the_folder_and_its_parents_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder(dir.path().join("addons"));
        fs::create_dir(&folder.0).unwrap();
        fs::write(folder.0.join("a.yaml"), "").unwrap();
        for (link, target) in [("own", "."), ("parent", "..")] {
            std::os::unix::fs::symlink(target, folder.0.join(link)).unwrap();
        }
        assert_eq!(Vec::from_iter(folder.list(true).unwrap().into_keys()), ["a.yaml"]);
    }

    #[test]
    fn special_files_and_crowded_directories_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder(dir.path().to_owned());
        rustix::fs::mkfifoat(rustix::fs::CWD, dir.path().join("fifo.yaml"), rustix::fs::Mode::RWXU).unwrap();
        std::os::unix::fs::symlink("/dev/zero", dir.path().join("device.yaml")).unwrap();
        for name in ["fifo.yaml", "device.yaml"] {
            assert_eq!(folder.read(name).unwrap_err().to_string(), "not a regular file");
        }
        (0..FILES_MAX).for_each(|number| fs::write(dir.path().join(format!("{number}.yaml")), "").unwrap());
        assert!(
            folder
                .list(true)
                .unwrap_err()
                .to_string()
                .contains("more than 1000 manifests")
        );
    }
}

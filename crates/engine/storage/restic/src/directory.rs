//! Storage of a repository in a directory.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use foundation::file::{self, PRIVATE, Staged};
use rustic_core::Id;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::error::{Error, Result};
use crate::storage::{Storage, bytes_max, hex};

/// The repository's root, as an absolute path.
pub(crate) struct Directory(pub PathBuf);

impl Directory {
    fn at<T>(&self, verb: &str, name: &str, work: impl FnOnce(&Path) -> io::Result<T>) -> Result<T> {
        let path = self.0.join(name);
        work(&path).map_err(|error| Error::Storage(format!("failed to {verb} {}: {error}", path.display())))
    }
}

/// Turns the error for a missing file into `None`.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn entries(path: &Path) -> io::Result<Vec<DirEntry>> {
    if_found(fs::read_dir(path))?.into_iter().flatten().collect()
}

/// Returns `path` and the directories in it.
fn folders(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![path.to_owned()];
    for entry in entries(path)? {
        if if_found(fs::metadata(entry.path()))?.is_some_and(|metadata| metadata.is_dir()) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Durably creates up to `levels` missing directories above `path`.
fn create_parents(path: &Path, levels: usize) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| levels > 0 && !parent.is_dir()) else {
        return Ok(());
    };
    create_parents(parent, levels - 1)?;
    match DirBuilder::new().mode(0o700).create(parent) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => parent.parent().map_or(Ok(()), file::sync_directory),
    }
}

/// Gives the file `staged` the name `path`, unless that exists.
fn place_if_absent(staged: &Path, path: &Path) -> io::Result<()> {
    let is_unsupported = |error: &io::Error| error.kind() != ErrorKind::AlreadyExists;
    // NFS has only the first way, and FAT only the second.
    match fs::hard_link(staged, path) {
        Err(error) if is_unsupported(&error) => {}
        linked => return linked,
    }
    match renameat_with(CWD, staged, CWD, path, RenameFlags::NOREPLACE).map_err(io::Error::from) {
        Err(error) if is_unsupported(&error) => rename_if_absent(staged, path),
        renamed => renamed,
    }
}

/// For cloud drives, which have no atomic creation. The lock orders the processes of this machine.
fn rename_if_absent(staged: &Path, path: &Path) -> io::Result<()> {
    let directory = File::open(path.parent().unwrap_or(path))?;
    directory.lock()?;
    match path.try_exists()? {
        true => Err(ErrorKind::AlreadyExists.into()),
        false => fs::rename(staged, path),
    }
}

impl Storage for Directory {
    fn location(&self) -> String {
        self.0.display().to_string()
    }

    fn is_empty(&self) -> Result<bool> {
        let found = self.at("list", "", entries)?;
        Ok(found
            .iter()
            .map(DirEntry::file_name)
            .all(|name| name == "lost+found" || file::is_temporary(&name)))
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        self.at("list", folder, |path| {
            let mut found = Vec::new();
            for folder in folders(path)? {
                for entry in entries(&folder)? {
                    let id = entry.file_name().to_string_lossy().parse::<Id>();
                    if let Ok(id) = id
                        && let Some(metadata) = if_found(fs::metadata(entry.path()))?
                    {
                        found.push((id, metadata.len()));
                    }
                }
            }
            Ok(found)
        })
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        self.at("read", name, |path| {
            if !if_found(fs::metadata(path))?.is_some_and(|metadata| metadata.is_file()) {
                return Ok(None);
            }
            let Some(range) = range else {
                return Ok(if_found(foundation::input::read(path, bytes_max(name) as u64))?.map(Bytes::from));
            };
            let Some(mut file) = if_found(File::open(path))? else {
                return Ok(None);
            };
            let mut content = Vec::with_capacity(range.len().min(file.metadata()?.len() as usize));
            file.seek(SeekFrom::Start(range.start as u64))?;
            file.take(range.len() as u64).read_to_end(&mut content)?;
            Ok(Some(Bytes::from(content)))
        })
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        self.at("write", name, |path| {
            create_parents(path, name.matches('/').count())?;
            file::replace(path, content, PRIVATE)
        })
    }

    fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        self.at("write", name, |path| {
            create_parents(path, usize::MAX)?;
            let mut staged = Staged::create(&self.0.join(hex(&Id::random())), PRIVATE)?;
            staged.write_all(&content)?;
            staged.as_file().sync_all()?;
            let placed = place_if_absent(staged.path(), path);
            match placed {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
                _ => file::sync_directory(&self.0),
            }
        })
    }

    fn remove(&self, name: &str) -> Result<()> {
        // After a power cut, a removed index must not come back without its packs.
        self.at("remove", name, |path| {
            if_found(fs::remove_file(path))?
                .and(path.parent())
                .map_or(Ok(()), file::sync_directory)
        })
    }

    fn free_bytes(&self) -> Result<Option<u64>> {
        // Some FUSE file systems refuse the call, or report no size.
        let space = rustix::fs::statvfs(&self.0).ok().filter(|space| space.f_blocks > 0);
        Ok(space.map(|space| space.f_bavail.saturating_mul(space.f_frsize)))
    }

    fn remove_leftovers(&self) -> Result<()> {
        for folder in ["data", "index", "snapshots"] {
            self.at("clean", folder, |path| {
                folders(path)?
                    .iter()
                    .map(PathBuf::as_path)
                    .try_for_each(file::remove_leftovers)
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_rename_wins_without_links_and_rename_flags() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("proposal");
        let propose = |number: usize| {
            let staged = home.path().join(number.to_string());
            fs::write(&staged, number.to_string()).unwrap();
            rename_if_absent(&staged, &path).map(|()| number.to_string()).ok()
        };
        let winners: Vec<String> = std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..16).map(|number| scope.spawn(move || propose(number))));
            threads
                .into_iter()
                .filter_map(|thread| thread.join().unwrap())
                .collect()
        });
        assert_eq!(winners, [fs::read_to_string(&path).unwrap()]);
    }
}

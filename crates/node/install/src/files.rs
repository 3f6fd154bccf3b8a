//! Paths of an installation, and file operations on the running system or under the root of a disk image.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Path that `install` copies the binary to.
pub(crate) const BINARY: &str = "/usr/local/bin/engenho";
/// The manifest with which [`BINARY`] was verified, and its signature.
pub(crate) const MANIFEST: &str = "/usr/local/share/doc/engenho/MANIFEST";
pub(crate) const SIGNATURE: &str = "/usr/local/share/doc/engenho/MANIFEST.sig";
/// Path of a packaged binary, which the package manager owns.
pub(crate) const PACKAGED_BINARY: &str = "/usr/bin/engenho";
/// File that holds the ticket until the member has joined.
pub(crate) const TICKET: &str = "/etc/engenho/ticket";
/// The copy of the join secret.
pub(crate) const JOIN_SECRET: &str = "/etc/engenho/join-secret";
/// Environment variables of the service.
pub(crate) const ENVIRONMENT: &str = "/etc/engenho/env";
/// The service's default data directory.
pub(crate) const DATA_DIR: &str = engenho_cli::global::SYSTEM_DATA_DIR;
/// File with the PID of a member that has not been restarted since `install` changed its files.
pub(crate) const PENDING_RESTART: &str = "/run/engenho.restart";

/// The directory that absolute paths are resolved in.
pub(crate) struct Root(Option<PathBuf>);

impl Root {
    /// Creates a root at `dir`, or for the running system if `dir` is `None`.
    pub(crate) fn new(dir: Option<PathBuf>) -> Self {
        Self(dir)
    }

    /// Returns whether this is the running system.
    pub(crate) fn is_live(&self) -> bool {
        self.0.is_none()
    }

    /// Resolves an absolute path of the installed system under this root.
    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.0.as_ref().map_or(path.to_owned(), |root| {
            root.join(path.strip_prefix("/").unwrap_or(path))
        })
    }

    /// Returns the text of a file, if it exists.
    pub(crate) fn read(&self, path: impl AsRef<Path>) -> Result<Option<String>> {
        let path = self.path(path);
        path.exists()
            .then(|| engenho_apiconfig::file::read_text(&path))
            .transpose()
    }

    /// Returns the file that a write to `path` replaces. A symlink, which configuration management tools often create,
    /// is followed, except in an image, where it could escape the root.
    pub(crate) fn target(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = self.path(path);
        path.canonicalize().ok().filter(|_| self.is_live()).unwrap_or(path)
    }

    /// Replaces a file atomically.
    pub(crate) fn write(&self, path: impl AsRef<Path>, content: &[u8], mode: u32) -> Result<()> {
        let path = self.target(path);
        let replaced =
            fs::create_dir_all(path.with_file_name("")).and_then(|()| foundation::file::replace(&path, content, mode));
        replaced.with_context(|| format!("failed to write {}", path.display()))
    }

    /// Makes `path` a symlink to `target`.
    pub(crate) fn link(&self, path: &Path, target: &str) -> Result<()> {
        self.remove(path)?;
        let path = self.path(path);
        let linked =
            fs::create_dir_all(path.with_file_name("")).and_then(|()| std::os::unix::fs::symlink(target, &path));
        linked.with_context(|| format!("failed to create {}", path.display()))
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, path: impl AsRef<Path>) -> Result<()> {
        let path = self.path(path);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("failed to remove {}", path.display())),
        }
    }
}

/// Returns whether the file at `path` has exactly this content.
pub(crate) fn has_content(path: &Path, content: &[u8]) -> bool {
    foundation::input::read(path, content.len() as u64).is_ok_and(|found| found == content)
}

//! Content-addressed blob store: one file per digest.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use foundation::input;

use super::files;
use crate::digest::Digest;
use crate::error::ContentError;

/// The blob store. Every file in `blobs/` is verified and synced to disk.
#[derive(Debug)]
pub(crate) struct Blobs {
    whole: PathBuf,
    partial: PathBuf,
    /// Directory for temporary files, emptied on open.
    work: PathBuf,
    written: AtomicU64,
}

impl Blobs {
    /// Creates the blob directories under `dir`.
    pub(crate) fn open(dir: &Path) -> Result<Blobs, ContentError> {
        let blobs = Blobs {
            whole: dir.join("blobs"),
            partial: dir.join("partial"),
            work: dir.join("work"),
            written: AtomicU64::new(0),
        };
        for folder in [
            blobs.whole.join("sha256"),
            blobs.whole.join("sha512"),
            blobs.partial.clone(),
        ] {
            fs::create_dir_all(&folder).map_err(|error| ContentError::io("failed to create", &folder, error))?;
        }
        Ok(blobs)
    }

    /// Returns the path of a blob, whether or not it exists.
    pub(crate) fn path(&self, digest: &Digest) -> PathBuf {
        self.whole.join(digest.algorithm()).join(digest.hex())
    }

    /// Returns the path of a blob's partial download.
    pub(crate) fn partial(&self, digest: &Digest) -> PathBuf {
        self.partial.join(format!("{}-{}", digest.algorithm(), digest.hex()))
    }

    /// Returns true if the blob is stored.
    pub(crate) fn has(&self, digest: &Digest) -> bool {
        self.path(digest).is_file()
    }

    /// Reads a small blob and verifies it again, to detect disk corruption.
    pub(crate) fn read(&self, digest: &Digest, bytes_max: u64) -> Result<Vec<u8>, ContentError> {
        let path = self.path(digest);
        let content =
            input::read(&path, bytes_max).map_err(|error| ContentError::io("failed to read", &path, error))?;
        match digest.matches(&content) {
            true => Ok(content),
            false => Err(ContentError::DigestMismatch {
                name: path.display().to_string(),
                expected: digest.clone(),
                found: Digest::of(&content),
            }),
        }
    }

    /// Stores a small blob. The caller must have verified `content` against `digest`.
    pub(crate) fn write(&self, digest: &Digest, content: &[u8]) -> Result<(), ContentError> {
        if self.has(digest) {
            return Ok(());
        }
        let new = self.new_file();
        let write = || {
            let mut file = files::create(&new)?;
            file.write_all(content)?;
            file.sync_all()?;
            foundation::file::rename(&new, &self.path(digest))
        };
        write().map_err(|error| {
            let _ = files::remove(&new);
            ContentError::io("failed to write", &new, error)
        })
    }

    /// Moves a verified file into the store.
    pub(crate) fn adopt(&self, file: &Path, digest: &Digest) -> Result<(), ContentError> {
        let io = |error| ContentError::io("failed to store", file, error);
        fs::File::open(file).and_then(|file| file.sync_all()).map_err(io)?;
        foundation::file::rename(file, &self.path(digest)).map_err(io)
    }

    /// Hard links a verified file into the store, and removes any partial download of the blob.
    pub(crate) fn link(&self, file: &Path, digest: &Digest) -> Result<(), ContentError> {
        let new = self.new_file();
        fs::hard_link(file, &new).map_err(|error| ContentError::io("failed to link", file, error))?;
        self.adopt(&new, digest)?;
        let partial = self.partial(digest);
        files::remove(&partial).map_err(|error| ContentError::io("failed to remove", &partial, error))
    }

    /// Returns a temporary path outside `blobs/`, where every file is assumed to be complete.
    fn new_file(&self) -> PathBuf {
        self.work
            .join(format!("blob-{}", self.written.fetch_add(1, Ordering::Relaxed)))
    }

    /// Removes a blob and its partial download.
    pub(crate) fn remove(&self, digest: &Digest) {
        for path in [self.path(digest), self.partial(digest)] {
            if let Err(error) = files::remove(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to remove blob");
            }
        }
    }

    /// Returns the digests of complete and partial blobs that were last modified at least `age` ago.
    pub(crate) fn older_than(&self, age: Duration) -> Vec<Digest> {
        let now = SystemTime::now();
        let is_old = |entry: &fs::DirEntry| {
            let written = entry.metadata().and_then(|metadata| metadata.modified());
            written.is_ok_and(|written| now.duration_since(written).unwrap_or_default() >= age)
        };
        let old = |folder: PathBuf| {
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            entries
                .filter(is_old)
                .filter_map(|entry| entry.file_name().into_string().ok())
        };
        let whole = ["sha256", "sha512"]
            .into_iter()
            .flat_map(|algorithm| old(self.whole.join(algorithm)).map(move |hex| format!("{algorithm}:{hex}")));
        let partial = old(self.partial.clone()).map(|name| name.replacen('-', ":", 1));
        whole.chain(partial).filter_map(|name| name.parse().ok()).collect()
    }
}

//! JSON files with a format version.
//!
//! A file is one object, with the key `version` beside the fields of its content. The content is a struct that has no
//! such field and ignores unknown ones. Access to files blocks.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::file;

/// A failed access to a file. The message includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {action} {path}: {cause}")]
    Io {
        action: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
    /// The file is not valid. A caller whose file is not safe to remove must give other advice.
    #[error("{path} is damaged ({cause}): remove it")]
    Damaged { path: PathBuf, cause: serde_json::Error },
    /// Another release has written the file, so it must not be replaced.
    #[error("{path} has format version {version}, but this build reads only {known}: use a newer engenho")]
    Version { path: PathBuf, version: u64, known: u64 },
}

impl Error {
    fn io(action: &'static str, path: &Path, cause: io::Error) -> Self {
        let path = path.to_owned();
        Self::Io { action, path, cause }
    }

    fn damaged(path: &Path, cause: serde_json::Error) -> Self {
        let path = path.to_owned();
        Self::Damaged { path, cause }
    }
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u64,
    #[serde(flatten)]
    content: T,
}

/// The format of one kind of file.
#[derive(Debug, Clone, Copy)]
pub struct Format {
    /// The only version that this build reads and writes.
    pub version: u64,
}

impl Format {
    /// Reads a file, if it exists.
    pub fn read<T: DeserializeOwned>(self, path: &Path) -> Result<Option<T>, Error> {
        match fs::read(path) {
            Ok(bytes) => self.decode(path, &bytes).map(Some),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(Error::io("read", path, cause)),
        }
    }

    /// Replaces a file durably. Only its owner can read it.
    pub fn write(self, path: &Path, content: &impl Serialize) -> Result<(), Error> {
        let write = || file::replace(path, self.encode(content)?, file::PRIVATE);
        write().map_err(|cause| Error::io("write", path, cause))
    }

    /// Returns the bytes that [`Self::write`] stores.
    pub fn encode(self, content: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        let version = self.version;
        serde_json::to_vec(&Versioned { version, content })
    }

    /// Asserts, in a test, that a fixture is read in full and written back as the same JSON value.
    #[track_caller]
    pub fn assert_fixture<T: Serialize + DeserializeOwned>(self, fixture: &str) {
        let json = |bytes: &[u8]| serde_json::from_slice::<serde_json::Value>(bytes).unwrap();
        let content: T = self.decode(Path::new("fixture"), fixture.as_bytes()).unwrap();
        assert_eq!(json(&self.encode(&content).unwrap()), json(fixture.as_bytes()));
    }

    /// Parses the bytes of [`Self::encode`]. `path` only names their place in errors.
    pub fn decode<T: DeserializeOwned>(self, path: &Path, bytes: &[u8]) -> Result<T, Error> {
        // The version comes first, because the content of another one may look damaged.
        self.check_version(path, bytes)?;
        serde_json::from_slice(bytes).map_err(|cause| Error::damaged(path, cause))
    }

    fn check_version(self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        match serde_json::from_slice::<Versioned<()>>(bytes) {
            Ok(found) if found.version == self.version => Ok(()),
            Ok(found) => Err(Error::Version {
                path: path.to_owned(),
                version: found.version,
                known: self.version,
            }),
            Err(cause) => Err(Error::damaged(path, cause)),
        }
    }
}

/// Removes a file durably, if it exists.
pub fn remove(path: &Path) -> Result<(), Error> {
    let removed = match fs::remove_file(path) {
        Ok(()) => path.parent().map_or(Ok(()), file::sync_directory),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        failed => failed,
    };
    removed.map_err(|cause| Error::io("remove", path, cause))
}

#[cfg(test)]
mod tests;

//! JSON files with a format version. Each kind has a sample in `fixtures/`. Everything here blocks.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use anyhow::{Context, Result, ensure};
use foundation::file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u64 = 1;

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u64,
    #[serde(flatten)]
    content: T,
}

/// The error for a file that a newer release has written.
#[derive(Debug)]
pub(crate) struct Newer {
    path: PathBuf,
    version: u64,
}

impl fmt::Display for Newer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, version) = (self.path.display(), self.version);
        write!(
            f,
            "{path} has format version {version}, but this build reads only {VERSION}: use a newer engenho"
        )
    }
}

/// Turns the error for a missing file into `None`.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a file, if it exists.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let Some(bytes) = if_found(fs::read(path)).with_context(|| format!("failed to read {}", path.display()))? else {
        return Ok(None);
    };
    let damaged = || format!("{} is damaged: remove it", path.display());
    let Versioned { version, content } = serde_json::from_slice(&bytes).with_context(damaged)?;
    ensure!(
        version <= VERSION,
        Newer {
            path: path.to_owned(),
            version
        }
    );
    serde_json::from_value(content).map(Some).with_context(damaged)
}

/// Replaces a file durably.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec(&Versioned {
        version: VERSION,
        content,
    })?;
    file::replace(path, bytes, file::PRIVATE).with_context(|| format!("failed to write {}", path.display()))
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let remove = || {
        if_found(fs::remove_file(path))?
            .and(path.parent())
            .map_or(Ok(()), file::sync_directory)
    };
    remove().with_context(|| format!("failed to remove {}", path.display()))
}

/// Asserts that a fixture is read in full, and that a damaged or newer file is refused.
#[cfg(test)]
pub(crate) fn assert_format<T: Serialize + DeserializeOwned>(fixture: &str) {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("file");
    let load = |text: &str| {
        fs::write(&path, text).unwrap();
        read::<T>(&path)
    };
    let json = |text: &str| text.parse::<serde_json::Value>().unwrap();
    write(&path, &load(fixture).unwrap().unwrap()).unwrap();
    assert_eq!(json(&fs::read_to_string(&path).unwrap()), json(fixture));
    assert!(load(r#"{"version": 2}"#).is_err_and(|error| error.is::<Newer>()));
    assert!(load("{}").is_err_and(|error| error.to_string().contains("damaged")));
}

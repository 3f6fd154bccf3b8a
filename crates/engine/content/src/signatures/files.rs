//! The `signatures` directory of the image store: one JSON file for each signed digest, and one for each resolved tag.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::{file, input};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::digest::Digest;
use crate::error::ContentError;
use crate::reference::Reference;
use crate::store::Store;

const DIRECTORY: &str = "signatures";

/// Age at which a file is removed, unless its image is in the store.
const UNUSED_AGE: Duration = Duration::from_secs(90 * 24 * 3600);

pub(super) fn of_subject(store: &Store, subject: &Digest) -> PathBuf {
    store.dir().join(DIRECTORY).join(subject.to_string())
}

pub(super) fn of_tag(store: &Store, reference: &Reference) -> PathBuf {
    store
        .dir()
        .join(DIRECTORY)
        .join(format!("tag-{}", Digest::of(reference.to_string().as_bytes()).hex()))
}

/// Returns `None` for a missing or damaged file. Its content can be fetched again.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&input::read(path, 2 * super::BYTES_MAX as u64).ok()?).ok()
}

pub(super) fn write(path: &Path, value: &impl Serialize) -> Result<(), ContentError> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        file::replace(path, serde_json::to_vec(value)?, file::PRIVATE)
    };
    write().map_err(|error| ContentError::io("failed to write", path, error))
}

/// Removes old files. One that cannot be removed is tried again at the next garbage collection.
pub(crate) fn remove_unused(store: &Store) {
    let _ = file::remove_leftovers(&store.dir().join(DIRECTORY));
    for entry in fs::read_dir(store.dir().join(DIRECTORY))
        .into_iter()
        .flatten()
        .flatten()
    {
        let age = entry
            .metadata()
            .ok()
            .and_then(|file| file.modified().ok()?.elapsed().ok());
        if age > Some(UNUSED_AGE) && store.records().find(&entry.file_name().to_string_lossy()).is_none() {
            let _ = fs::remove_file(entry.path());
        }
    }
}

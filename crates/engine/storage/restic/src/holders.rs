//! Records of who may write to a repository. They are only ever added, and restic ignores their folder.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Result;
use crate::repository::Repository;
use crate::storage::{hash, hex};
use crate::{cipher, parallel};

const FOLDER: &str = "engenho-holders";

impl Repository {
    /// Returns the records, in no particular order. One that is torn or of another format is left out.
    pub fn holders<T: DeserializeOwned>(&self) -> Result<Vec<T>> {
        let listed = self.storage.list(FOLDER)?;
        let files = parallel::map(&listed, parallel::REQUESTS_MAX, |(id, _)| {
            self.storage.read_verified(&format!("{FOLDER}/{}", hex(id)), id)
        })?;
        let records = files
            .iter()
            .flatten()
            .filter_map(|file| cipher::decrypt(&self.key, file));
        Ok(records.collect())
    }

    /// Adds a record.
    pub fn add_holder(&self, record: &impl Serialize) -> Result<()> {
        self.confirm_identity()?;
        let content = cipher::encrypt(&self.key, record)?;
        self.storage
            .write(&format!("{FOLDER}/{}", hex(&hash(&content))), content)
    }
}

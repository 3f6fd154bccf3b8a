//! The file that names a volume's claim.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Context, Error, Result, optional};
use crate::layout::LABEL;

const VERSION: u32 = 1;

/// The names by which an operator knows a volume, kept for when the cluster is gone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Label {
    pub namespace: String,
    pub claim: String,
    pub persistent_volume: String,
}

#[derive(Serialize, Deserialize)]
struct Stored<L> {
    version: u32,
    #[serde(flatten)]
    label: L,
}

impl Label {
    /// Reads a volume's label. A damaged one counts as missing, so that it is written again.
    pub(crate) fn read(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(LABEL);
        let content = std::fs::read(&path).unwrap_or_default();
        match serde_json::from_slice(&content) {
            Ok(Stored {
                version: VERSION,
                label,
            }) => Ok(serde_json::from_value(label).ok()),
            Ok(Stored { version, .. }) => Err(Error::Version { path, version }),
            Err(_) => Ok(None),
        }
    }

    /// Writes a volume's label, unless its directory is gone.
    pub(crate) fn write(&self, directory: &Path) -> Result<()> {
        let path = directory.join(LABEL);
        let stored = Stored {
            version: VERSION,
            label: self,
        };
        let content = serde_json::to_vec(&stored).context("encode", &path)?;
        optional(foundation::file::replace(&path, content, 0o600).context("write", &path)).map(drop)
    }
}

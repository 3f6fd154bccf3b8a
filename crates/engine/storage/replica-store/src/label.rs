//! The file that names a volume's claim.

use std::path::Path;

use foundation::versioned::{self as versioned, Format};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Error, Result, optional};
use crate::layout::LABEL;

const FORMAT: Format = Format { version: 1 };

/// The names by which an operator knows a volume, kept for when the cluster is gone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Label {
    pub namespace: String,
    pub claim: String,
    pub persistent_volume: String,
}

impl Label {
    /// Reads a volume's label. A damaged one counts as missing, so that it is written again.
    pub(crate) fn read(directory: &Path) -> Result<Option<Self>> {
        match FORMAT.read(&directory.join(LABEL)) {
            Err(versioned::Error::Version { path, version, .. }) => Err(Error::Version {
                path,
                version: version.try_into().unwrap_or(u32::MAX),
            }),
            read => Ok(read.unwrap_or_default()),
        }
    }

    /// Writes a volume's label, unless its directory is gone.
    pub(crate) fn write(&self, directory: &Path) -> Result<()> {
        let path = directory.join(LABEL);
        let content = FORMAT.encode(self).context("encode", &path)?;
        optional(foundation::file::replace(&path, content, 0o600).context("write", &path)).map(drop)
    }
}

//! The record of a LUN that this node may have attached.

use std::path::PathBuf;

use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

use super::devices;
use super::volume::Lun;
use crate::VolumeError;
use crate::layout::Layout;
use crate::mounting::{GROUP_MAY_ENTER, make_dir};
use crate::teardown::entries;

const FILE: &str = "iscsi.json";
const FORMAT: Format = Format { version: 1 };

/// The content of `iscsi.json`. It has no credentials.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub lun: Lun,
    /// The portals on which the host or a CSI driver already had a session. Those stay logged in.
    pub borrowed_portals: Vec<String>,
    /// True if the host or a CSI driver already had the LUN's disk. That stays too.
    pub is_device_borrowed: bool,
}

impl Record {
    /// Returns the record of a LUN, and writes it if there is none. Blocks.
    ///
    /// # Errors
    /// Refuses a LUN that is recorded with other portals or another initiator, which must not get this volume's credentials.
    pub(super) fn ensure(layout: &Layout, lun: Lun) -> Result<Self, VolumeError> {
        let dir = layout.iscsi().join(lun.key());
        if let Some(record) = FORMAT.read::<Self>(&dir.join(FILE))? {
            if record.lun != lun {
                return Err(VolumeError::Invalid(format!(
                    "this node already uses {} with another targetPortal, portals, iscsiInterface or initiatorName: \
                     give all volumes of the LUN the same values, or delete the pods that use it",
                    record.lun.unique_name()
                )));
            }
            return Ok(record);
        }
        let others = all(layout);
        let is_ours = |portal: &String| {
            let mut sharing = others.iter().filter(|other| lun.shares_session(&other.lun, portal));
            sharing.any(|other| !other.borrowed_portals.contains(portal))
        };
        let portals = devices::sessions(&lun).into_iter().map(|session| session.portal);
        let borrowed_portals = portals.filter(|portal| !is_ours(portal)).collect();
        let is_device_borrowed = !devices::paths(&lun).is_empty();
        let record = Self {
            lun,
            borrowed_portals,
            is_device_borrowed,
        };
        make_dir(&dir, GROUP_MAY_ENTER)?;
        FORMAT.write(&dir.join(FILE), &record)?;
        Ok(record)
    }
}

/// Returns the readable records. Blocks.
pub(super) fn all(layout: &Layout) -> Vec<Record> {
    let read = |dir: PathBuf| {
        FORMAT.read(&dir.join(FILE)).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the record of an iSCSI volume");
            None
        })
    };
    entries(&layout.iscsi()).into_iter().filter_map(read).collect()
}

/// Returns the node's mount point of a LUN.
pub(super) fn staging(layout: &Layout, lun: &Lun) -> PathBuf {
    layout.iscsi().join(lun.key()).join("globalmount")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_version_1_is_read() {
        FORMAT.assert_fixture::<Record>(include_str!("../../fixtures/iscsi-1.json"));
    }
}

//! `vol_data.json`: per-volume CSI metadata in upstream's format.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use foundation::{file, input};
use serde::{Deserialize, Serialize};

use super::names;
use crate::VolumeError;
use crate::blocking::blocking;
use crate::layout::VOLUME_DATA;
use crate::mounting::{GROUP_MAY_ENTER, make_dir};

const BYTES_MAX: u64 = 64 * 1024;
const EPHEMERAL: &str = "Ephemeral";
const PERSISTENT: &str = "Persistent";

/// Contents of `vol_data.json`: a volume's driver and handle.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct VolumeData {
    pub driver_name: String,
    pub volume_handle: String,
    #[serde(rename = "specVolID", skip_serializing_if = "String::is_empty")]
    pub spec_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node_name: String,
    #[serde(rename = "attachmentID", skip_serializing_if = "String::is_empty")]
    pub attachment: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub volume_lifecycle_mode: String,
}

impl VolumeData {
    pub(crate) fn lifecycle(is_ephemeral: bool) -> &'static str {
        if is_ephemeral { EPHEMERAL } else { PERSISTENT }
    }

    pub(crate) fn is_ephemeral(&self) -> bool {
        self.volume_lifecycle_mode == EPHEMERAL
    }

    /// Returns the volume's name in the Node's status.
    pub(crate) fn unique_name(&self) -> String {
        names::unique(&self.driver_name, &self.volume_handle)
    }

    /// Writes `vol_data.json` into `dir` so that it survives a power failure, after which the driver needs it to release
    /// the volume.
    pub(crate) async fn persist(&self, dir: &Path) -> Result<(), VolumeError> {
        // Not on the blocking pool: the write of a cancelled setup must not continue while the volume is torn down.
        self.save(dir)?;
        let dir = dir.to_owned();
        blocking(move || sync_ancestors(&dir)).await
    }

    /// Replaces `vol_data.json` in `dir`, creating the directory if necessary.
    fn save(&self, dir: &Path) -> Result<(), VolumeError> {
        make_dir(dir, GROUP_MAY_ENTER)?;
        let path = dir.join(VOLUME_DATA);
        let text = serde_json::to_vec(self).map_err(|error| VolumeError::Invalid(error.to_string()))?;
        if input::read(&path, BYTES_MAX).is_ok_and(|old| old == text) {
            return Ok(());
        }
        file::replace(&path, text, file::PUBLIC).map_err(VolumeError::io("write", &path))
    }

    /// Reads `vol_data.json` from `dir`. Returns `None` if the file does not exist, or lost its content in a power
    /// failure. No retry brings that back, so an error would keep the pod terminating forever.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>, VolumeError> {
        let path = dir.join(VOLUME_DATA);
        let text = match input::read(&path, BYTES_MAX) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                return Err(VolumeError::Invalid(format!("{} is too large", path.display())));
            }
            read => read.map_err(VolumeError::io("read", &path))?,
        };
        if text.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let data = serde_json::from_slice(&text);
        data.map(Some)
            .map_err(|error| VolumeError::Invalid(format!("failed to parse {}: {error}", path.display())))
    }
}

/// Syncs `dir` and the directories above it on the same file system, because any of them may be new.
fn sync_ancestors(dir: &Path) -> Result<(), VolumeError> {
    let device = fs::metadata(dir).map_err(VolumeError::io("access", dir))?.dev();
    for above in dir.ancestors() {
        if !fs::metadata(above).is_ok_and(|found| found.dev() == device) {
            break;
        }
        file::sync_directory(above).map_err(VolumeError::io("sync", above))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_vol_data_is_read_and_round_trips() {
        let text = r#"{"attachmentID":"csi-1","driverName":"d","nodeName":"n","seLinuxMountContext":"",
            "specVolID":"pvc-1","volumeHandle":"h","volumeLifecycleMode":"Persistent"}"#;
        let data: VolumeData = serde_json::from_str(text).unwrap();
        assert_eq!((data.spec_name.as_str(), data.attachment.as_str()), ("pvc-1", "csi-1"));
        assert!(!data.is_ephemeral());
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("a/b");
        assert_eq!(VolumeData::load(&below).unwrap(), None);
        data.save(&below).unwrap();
        assert_eq!(VolumeData::load(&below).unwrap(), Some(data));
    }

    #[tokio::test]
    async fn vol_data_is_persisted_in_new_directories() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("a/b");
        let data = VolumeData {
            driver_name: "d".to_owned(),
            ..VolumeData::default()
        };
        data.persist(&below).await.unwrap();
        assert_eq!(VolumeData::load(&below).unwrap(), Some(data));
        assert_eq!(fs::read_dir(&below).unwrap().count(), 1);
    }

    #[test]
    fn vol_data_without_content_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        for torn in [&[][..], &[0; 64]] {
            fs::write(dir.path().join(VOLUME_DATA), torn).unwrap();
            assert_eq!(VolumeData::load(dir.path()).unwrap(), None);
        }
        fs::write(dir.path().join(VOLUME_DATA), "{").unwrap();
        VolumeData::load(dir.path()).unwrap_err();
    }
}

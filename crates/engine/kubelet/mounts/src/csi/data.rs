//! Files beside volumes that say whose they are, as upstream writes them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::names;
use crate::VolumeError;
use crate::layout::VOLUME_DATA;
use crate::mounting::{GROUP_MAY_ENTER, make_dir};

const BYTES_MAX: u64 = 64 * 1024;
const EPHEMERAL: &str = "Ephemeral";
const PERSISTENT: &str = "Persistent";

/// Whose a volume is.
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
    pub fn lifecycle(is_ephemeral: bool) -> &'static str {
        if is_ephemeral { EPHEMERAL } else { PERSISTENT }
    }

    pub fn is_ephemeral(&self) -> bool {
        self.volume_lifecycle_mode == EPHEMERAL
    }

    /// The volume's name in the status of the Node.
    pub fn unique_name(&self) -> String {
        names::unique(&self.driver_name, &self.volume_handle)
    }

    /// Writes the file of a directory, which is made if need be. A crash leaves the old one or the new one.
    pub fn save(&self, dir: &Path) -> Result<(), VolumeError> {
        make_dir(dir, GROUP_MAY_ENTER)?;
        let (path, new) = (dir.join(VOLUME_DATA), dir.join(".vol_data.new"));
        let text = serde_json::to_vec(self).map_err(|error| VolumeError::Invalid(error.to_string()))?;
        fs::write(&new, text).map_err(VolumeError::io("write", &new))?;
        fs::rename(&new, &path).map_err(VolumeError::io("write", &path))
    }

    /// Reads the file of a directory; `None` if it has none.
    pub fn load(dir: &Path) -> Result<Option<Self>, VolumeError> {
        let path = dir.join(VOLUME_DATA);
        match fs::metadata(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
            Err(error) => return Err(VolumeError::io("find", path)(error)),
            Ok(metadata) if metadata.len() > BYTES_MAX => {
                return Err(VolumeError::Invalid(format!("{} is too long", path.display())));
            }
            Ok(_) => {}
        }
        let text = fs::read(&path).map_err(VolumeError::io("read", &path))?;
        let data = serde_json::from_slice(&text);
        data.map(Some)
            .map_err(|error| VolumeError::Invalid(format!("{} cannot be read: {error}", path.display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_upstreams() {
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
}

//! Saved pod network settings of this node (`settings.json`). The daemon writes them. The CNI plugin reads them, and so
//! does a restarted daemon that cannot reach the API server yet.

use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files;
use crate::names::Mac;

/// Maximum size of the settings file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Parameters for attaching pods on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Settings {
    /// Name of the pod bridge.
    pub bridge: String,
    /// MAC address of the bridge.
    pub bridge_mac: Mac,
    /// The Node's `spec.podCIDRs`. A pod gets one IP from each.
    pub ranges: Vec<IpNet>,
    /// MTU of pod interfaces.
    pub mtu: u32,
}

impl Settings {
    fn path(dir: &Path) -> PathBuf {
        dir.join("settings.json")
    }

    /// Loads the settings from `dir`, if they exist.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>, Error> {
        let path = Self::path(dir);
        let Some(content) = files::read(&path, FILE_BYTES_MAX)? else {
            return Ok(None);
        };
        match serde_json::from_slice(&content) {
            Ok(settings) => Ok(Some(settings)),
            Err(error) => Err(Error::Content {
                path,
                why: format!("{error}. The node's engenho daemon rewrites this file"),
            }),
        }
    }

    /// Saves the settings in `dir`.
    pub(crate) fn store(&self, dir: &Path) -> Result<(), Error> {
        let path = Self::path(dir);
        let content = serde_json::to_vec_pretty(self).map_err(|error| Error::Content {
            path: path.clone(),
            why: error.to_string(),
        })?;
        files::replace(&path, &content)
    }

    /// Removes the settings from `dir`. No pod can be attached afterwards.
    pub(crate) fn remove(dir: &Path) -> Result<(), Error> {
        files::remove(&Self::path(dir))
    }
}

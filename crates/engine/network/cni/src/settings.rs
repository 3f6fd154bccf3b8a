//! Saved pod network settings of this node (`settings.json`). The daemon writes them. The CNI plugin reads them, and so
//! does a restarted daemon that cannot reach the API server yet. A copy outlasts a reboot.

use std::path::{Path, PathBuf};

use foundation::file;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files;
use crate::names::Mac;
use crate::options::Options;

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

    /// Returns the file that marks the settings in `dir` as [recalled](Self::recall), also for a restarted daemon.
    pub(crate) fn provisional_mark(dir: &Path) -> PathBuf {
        dir.join("provisional")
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

    /// Returns the [copy](Options::settings_copy), unless it is missing, damaged, or of another bridge or pod network.
    pub(crate) fn recall(options: &Options) -> Option<Self> {
        let content = files::read(options.settings_copy.as_ref()?, FILE_BYTES_MAX).ok()??;
        let settings: Self = serde_json::from_slice(&content).ok()?;
        let is_in_cluster = |range: &IpNet| options.pod_ranges.iter().any(|all| all.contains(range));
        let is_valid = !settings.ranges.is_empty() && settings.ranges.iter().all(is_in_cluster);
        (is_valid && settings.bridge == options.bridge).then_some(settings)
    }

    /// Writes the [copy](Options::settings_copy) durably, unless it is up to date.
    pub(crate) fn store_copy(&self, options: &Options) -> Result<(), Error> {
        let Some(path) = &options.settings_copy else {
            return Ok(());
        };
        let content = serde_json::to_vec_pretty(self).map_err(|error| Error::file(path)(error))?;
        if files::read(path, FILE_BYTES_MAX).is_ok_and(|present| present.as_ref() == Some(&content)) {
            return Ok(());
        }
        file::replace(path, &content, file::PRIVATE).map_err(Error::file(path))
    }

    /// Removes the settings from `dir`. No pod can be attached afterwards.
    pub(crate) fn remove(dir: &Path) -> Result<(), Error> {
        files::remove(&Self::path(dir)).and(files::remove(&Self::provisional_mark(dir)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_recalled_only_for_the_same_pod_network() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("copy.json");
        let options = |cluster: &str| Options {
            settings_copy: Some(path.clone()),
            pod_ranges: vec![cluster.parse().unwrap()],
            ..Options::default()
        };
        let own = options("10.42.0.0/16");
        let settings = Settings {
            bridge: own.bridge.clone(),
            bridge_mac: crate::names::port_mac("bridge"),
            ranges: vec!["10.42.3.0/24".parse().unwrap()],
            mtu: 1420,
        };
        assert_eq!(Settings::recall(&own), None);
        settings.store_copy(&own).unwrap();
        assert_eq!(Settings::recall(&own), Some(settings));
        assert_eq!(Settings::recall(&options("10.43.0.0/16")), None);
        std::fs::write(&path, "{").unwrap();
        assert_eq!(Settings::recall(&own), None);
    }
}

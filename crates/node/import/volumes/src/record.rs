//! The record of a volume's import, which is an annotation of its PersistentVolume.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use engenho_apimachinery::json::text;
use engenho_apimachinery::names::dns_subdomain;
use foundation::versioned::{Error, Format};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::flags::is_plain;

pub(crate) const ANNOTATION: &str = "engenho.io/import-volume";
const FORMAT: Format = Format { version: 1 };

/// The place of a volume's data in the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Origin {
    pub node: String,
    pub address: String,
    pub machine_id: String,
    pub path: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Method {
    Adopt,
    Copy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// No last pass has completed.
    Pending,
    /// The source changed during the latest pass, or a container had it mounted.
    Busy,
    /// The adopted directory cannot be read.
    Missing,
    /// The directory is in place, but has no files although it has a claim.
    Empty,
    /// The copy is verified, but was read through a pod that may have written since.
    CopiedInUse,
    /// The data is in place, and no container of the source had it mounted.
    Ready,
}

impl State {
    pub(crate) fn is_ready(self) -> bool {
        matches!(self, Self::Empty | Self::CopiedInUse | Self::Ready)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub origin: Origin,
    /// The Node that gets the volume.
    pub node: String,
    pub method: Method,
    /// The directory of a copy, and of an adopted volume after a move.
    pub destination: PathBuf,
    /// The fingerprint of the copy that this import has put at the destination. Nothing else there is ever replaced.
    pub fingerprint: Option<String>,
    /// For an adopted volume, true once a move has begun, and has found the destination free. For a copy, true if the
    /// directory itself is to become the destination.
    pub is_moving: bool,
    /// The `--volumes-from` of the latest pass.
    pub route: Option<String>,
    /// The newest ctime in the latest verified pass through a pod.
    pub newest_change: Option<String>,
    pub state: State,
    pub checked_at: Option<String>,
}

impl Record {
    /// Returns the record of an imported PV.
    pub(crate) fn of(volume: &Value) -> Result<Option<Self>> {
        let Some(stored) = volume["metadata"]["annotations"][ANNOTATION].as_str() else {
            return Ok(None);
        };
        let name = name(volume);
        let place = format!("the annotation {ANNOTATION} of PersistentVolume {name}");
        let damaged = format!("{place} is damaged: remove it, and repeat `engenho import --from`");
        let record: Self = match FORMAT.decode(Path::new(&place), stored.as_bytes()) {
            Err(Error::Damaged { .. }) => bail!(damaged),
            decoded => decoded?,
        };
        let is_contained = dns_subdomain(name).is_empty() && record.destination.ends_with(name);
        ensure!(
            is_contained && is_plain(&record.destination) && is_plain(&record.origin.path),
            damaged
        );
        Ok(Some(record))
    }

    pub(crate) fn encode(&self) -> String {
        let bytes = FORMAT.encode(self).expect("the paths were made from strings");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns whether both records bring the same data to the same place.
    pub(crate) fn has_placement_of(&self, other: &Self) -> bool {
        (&self.origin, &self.node, self.method, &self.destination)
            == (&other.origin, &other.node, other.method, &other.destination)
            && self.is_takeover() == other.is_takeover()
    }

    /// Returns whether the directory is adopted, and leaves the source's directories in the last pass.
    pub(crate) fn is_takeover(&self) -> bool {
        self.method == Method::Copy && self.is_moving
    }

    /// Returns the method of the placement, for which a takeover is an adoption.
    pub(crate) fn chosen_method(&self) -> Method {
        if self.is_takeover() { Method::Adopt } else { self.method }
    }

    /// Returns the directory that pods use.
    pub(crate) fn directory(&self) -> &Path {
        match self.method {
            Method::Adopt => &self.origin.path,
            Method::Copy => &self.destination,
        }
    }
}

pub(crate) fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns a PV's claim as `NAMESPACE/NAME`.
pub(crate) fn claim(volume: &Value) -> Option<String> {
    let claim = &volume["spec"]["claimRef"];
    Some(format!("{}/{}", claim["namespace"].as_str()?, claim["name"].as_str()?))
}

/// Returns whether an argument names a PV or its claim.
pub(crate) fn is_called(volume: &Value, argument: &str) -> bool {
    name(volume) == argument || claim(volume).is_some_and(|claim| claim == argument)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn version_1_is_read_and_anything_else_refused() {
        let fixture = include_str!("../fixtures/record-1.json");
        FORMAT.assert_fixture::<Record>(fixture);
        for (name, stored, fault) in [
            ("db", "{\"version\":2}", "newer"),
            ("db", "{", "damaged"),
            ("web", fixture, "damaged"),
        ] {
            let volume = json!({"metadata": {"name": name, "annotations": {ANNOTATION: stored}}});
            assert!(Record::of(&volume).unwrap_err().to_string().contains(fault));
        }
    }
}

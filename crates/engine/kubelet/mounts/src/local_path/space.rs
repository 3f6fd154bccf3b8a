//! The local-path directories on this node's own disks, as the kubelet's space guard needs them.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use engenho_apimachinery::quantity::Quantity;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::records::Records;
use crate::{VolumeError, mountinfo};

/// The directory of a local-path volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimDirectory {
    /// Name of the PersistentVolume.
    pub volume: String,
    /// The directory.
    pub path: PathBuf,
    /// Namespace of the last claim; empty if it is not known.
    pub namespace: String,
    /// Name of the last claim; empty if it is not known.
    pub claim: String,
    /// The capacity of the PersistentVolume, if it is known.
    pub request_bytes: Option<u64>,
    /// True if the PersistentVolume is gone.
    pub is_deleted: bool,
    /// True while its pods may not write.
    pub is_full: bool,
}

/// Returns the space that was promised to a volume's claim. A released volume has none.
pub(crate) fn request_of(volume: &PersistentVolume) -> Option<u64> {
    let capacity = volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?;
    let bytes = u64::try_from(Quantity::parse(&capacity.0).ok()?.value()).ok()?;
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    Some(if phase == Some("Released") { 0 } else { bytes })
}

/// Lists the recorded directories, without those on network file systems.
pub(crate) fn directories(records: &Records) -> Result<Vec<ClaimDirectory>, VolumeError> {
    let all = records.all();
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let mounts = mountinfo::read()?;
    let mut found = Vec::new();
    for (volume, record) in all {
        if mountinfo::on_network(&mounts, &record.path).is_some() {
            continue;
        }
        let title = record.claim.unwrap_or_default();
        let (namespace, claim) = title.split_once('/').unwrap_or_default();
        found.push(ClaimDirectory {
            is_full: records.full_file(&volume).exists(),
            volume,
            path: record.path,
            namespace: namespace.to_owned(),
            claim: claim.to_owned(),
            request_bytes: record.request_bytes,
            is_deleted: record.missed_unix_s.is_some(),
        });
    }
    Ok(found)
}

/// The mark is an empty file, which needs no block of a full disk.
pub(crate) fn set_full(records: &Records, volume: &str, is_full: bool) -> Result<(), VolumeError> {
    let file = records.full_file(volume);
    if is_full {
        return fs::write(&file, "").map_err(VolumeError::io("write", &file));
    }
    match fs::remove_file(&file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(VolumeError::io("remove", &file)(error)),
        _ => Ok(()),
    }
}

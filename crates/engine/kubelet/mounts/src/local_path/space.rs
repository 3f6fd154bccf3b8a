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
    /// Name of its claim; empty if it has none. The name of a deleted claim may belong to another volume by now.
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
        let is_bound = record.missed_unix_s.is_none() && record.request_bytes != Some(0);
        found.push(ClaimDirectory {
            is_full: is_bound && records.full_file(&volume).exists(),
            volume,
            path: record.path,
            namespace: namespace.to_owned(),
            claim: if is_bound { claim.to_owned() } else { String::new() },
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

#[cfg(test)]
mod tests {
    use super::super::records::Record;
    use super::*;

    #[test]
    fn volume_of_a_deleted_claim_does_not_stop_its_namesake() {
        let home = tempfile::tempdir().unwrap();
        let records = Records {
            dir: home.path().to_owned(),
        };
        for (volume, request_bytes, missed_unix_s) in [("bound", 5, None), ("gone", 5, Some(1)), ("released", 0, None)]
        {
            let record = Record {
                path: home.path().join(volume),
                claim: Some("shop/db".into()),
                request_bytes: Some(request_bytes),
                missed_unix_s,
                ..Record::default()
            };
            records.save(volume, &record).unwrap();
            set_full(&records, volume, true).unwrap();
        }
        let found = directories(&records).unwrap();
        let found = Vec::from_iter(found.iter().map(|one| (one.claim.as_str(), one.is_full)));
        assert_eq!(found, [("db", true), ("", false), ("", false)]);
    }
}

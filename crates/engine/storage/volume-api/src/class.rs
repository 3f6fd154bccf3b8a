//! StorageClass parameters, and the bounds of a volume's size.

use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;
/// Maximum size of a volume. Its image must fit into one file of ext4.
pub const SIZE_BYTES_MAX: u64 = 8 << 40;
/// The supported file systems, with the smallest size of each.
const FILE_SYSTEMS: [(&str, u64); 2] = [("ext4", 16 * MIB), ("xfs", 300 * MIB)];

/// An invalid parameter or size.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParameterError {
    /// A parameter that does not exist.
    #[error("unknown parameter {0:?}; use replicas or csi.storage.k8s.io/fstype")]
    Unknown(String),
    /// An invalid number of replicas.
    #[error("the parameter replicas is {0:?}; use 1, 2 or 3")]
    Replicas(String),
    /// An unsupported file system.
    #[error("the file system {0:?} is not supported; use ext4 or xfs")]
    FileSystem(String),
    /// A size above [`SIZE_BYTES_MAX`].
    #[error("a volume can have at most 8Ti; use a smaller size")]
    TooLarge,
}

/// The parameters of a StorageClass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameters {
    /// Number of copies, from 1 to 3.
    pub replicas: u8,
    /// File system of the volumes that are not raw block devices.
    pub fs_type: String,
}

impl Parameters {
    /// Parses the `parameters` of a StorageClass.
    pub fn parse(parameters: Option<&BTreeMap<String, String>>) -> Result<Self, ParameterError> {
        let mut parsed = Self {
            replicas: 1,
            fs_type: FILE_SYSTEMS[0].0.to_owned(),
        };
        for (key, value) in parameters.into_iter().flatten() {
            match key.as_str() {
                "replicas" => {
                    let count = value.parse().ok().filter(|count| (1..=3).contains(count));
                    parsed.replicas = count.ok_or_else(|| ParameterError::Replicas(value.clone()))?;
                }
                "csi.storage.k8s.io/fstype" | "fsType" | "fstype" => {
                    size_bytes_min(value)?;
                    parsed.fs_type.clone_from(value);
                }
                _ => return Err(ParameterError::Unknown(key.clone())),
            }
        }
        Ok(parsed)
    }

    /// Returns the size of the volume for a request: whole MiB, and enough for its file system, if it has one.
    pub fn size_for(requested_bytes: u64, fs_type: Option<&str>) -> Result<u64, ParameterError> {
        if requested_bytes > SIZE_BYTES_MAX {
            return Err(ParameterError::TooLarge);
        }
        Ok(requested_bytes
            .next_multiple_of(MIB)
            .max(fs_type.map_or(Ok(MIB), size_bytes_min)?))
    }
}

fn size_bytes_min(fs_type: &str) -> Result<u64, ParameterError> {
    let found = FILE_SYSTEMS.iter().find(|(name, _)| *name == fs_type);
    found
        .map(|(_, bytes)| *bytes)
        .ok_or_else(|| ParameterError::FileSystem(fs_type.to_owned()))
}

//! CSI `VolumeCapability` and `fsGroupPolicy`.

use super::v1::VolumeCapability;
use super::v1::volume_capability::access_mode::Mode;
use super::v1::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use crate::plan::CsiVolume;

/// Values of a CSIDriver's `fsGroupPolicy`.
const FILE: &str = "File";
const NONE: &str = "None";

/// Builds the `VolumeCapability`. Pass `group` only if the driver has VOLUME_MOUNT_GROUP, and set `knows_writers` if it
/// has SINGLE_NODE_MULTI_WRITER.
pub(super) fn of(volume: &CsiVolume, group: Option<u32>, knows_writers: bool) -> VolumeCapability {
    let mode = volume.access_modes.first().map_or("ReadWriteOnce", String::as_str);
    let mode = match (mode, knows_writers) {
        ("ReadWriteOnce", true) => Mode::SingleNodeMultiWriter,
        ("ReadWriteOncePod", true) => Mode::SingleNodeSingleWriter,
        ("ReadWriteOnce" | "ReadWriteOncePod", false) => Mode::SingleNodeWriter,
        ("ReadOnlyMany", _) => Mode::MultiNodeReaderOnly,
        ("ReadWriteMany", _) => Mode::MultiNodeMultiWriter,
        _ => Mode::Unknown,
    };
    let access_type = if volume.is_device {
        AccessType::Block(BlockVolume {})
    } else {
        AccessType::Mount(MountVolume {
            fs_type: volume.fs_type.clone(),
            mount_flags: volume.mount_options.clone(),
            volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
        })
    };
    VolumeCapability {
        access_mode: Some(AccessMode { mode: mode.into() }),
        access_type: Some(access_type),
    }
}

/// Returns whether the kubelet applies `fsGroup` to the volume under the driver's `fsGroupPolicy`.
pub(super) fn takes_group(volume: &CsiVolume, policy: Option<&str>) -> bool {
    if volume.is_read_only || volume.is_device {
        return false;
    }
    match policy {
        Some(NONE) => false,
        Some(FILE) => true,
        _ => {
            let is_exclusive = |mode: &String| matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
            !volume.fs_type.is_empty() && (volume.is_ephemeral || volume.access_modes.iter().any(is_exclusive))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(mode: &str, fs_type: &str) -> CsiVolume {
        CsiVolume {
            access_modes: vec![mode.to_owned()],
            fs_type: fs_type.to_owned(),
            ..CsiVolume::default()
        }
    }

    #[test]
    fn access_modes_map_to_csi_modes() {
        let cases = [
            ("ReadWriteOnce", false, Mode::SingleNodeWriter),
            ("ReadWriteOnce", true, Mode::SingleNodeMultiWriter),
            ("ReadWriteOncePod", false, Mode::SingleNodeWriter),
            ("ReadWriteOncePod", true, Mode::SingleNodeSingleWriter),
            ("ReadOnlyMany", true, Mode::MultiNodeReaderOnly),
            ("ReadWriteMany", true, Mode::MultiNodeMultiWriter),
        ];
        for (mode, knows, expected) in cases {
            let capability = of(&volume(mode, ""), None, knows);
            assert_eq!(capability.access_mode.unwrap().mode(), expected, "{mode}");
        }
    }

    #[test]
    fn fs_group_is_applied_according_to_policy() {
        let cases = [
            ("ReadWriteOnce", "ext4", None, true),
            ("ReadWriteOnce", "", None, false),
            ("ReadWriteMany", "ext4", Some("ReadWriteOnceWithFSType"), false),
            ("ReadWriteMany", "", Some(FILE), true),
            ("ReadWriteOnce", "ext4", Some(NONE), false),
        ];
        for (mode, fs_type, policy, expected) in cases {
            assert_eq!(
                takes_group(&volume(mode, fs_type), policy),
                expected,
                "{mode} {fs_type} {policy:?}"
            );
        }
    }
}

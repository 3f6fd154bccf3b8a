//! Unique volume names in a Node's status, and VolumeAttachment names. CSI drivers and kubelets compute the same names.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

const PLUGIN: &str = "kubernetes.io/csi/";
const PREFIX: &str = "csi-";

/// Returns a volume's name in `volumesInUse` and `volumesAttached`.
pub(super) fn unique(driver: &str, handle: &str) -> String {
    format!("{PLUGIN}{driver}^{handle}")
}

/// Returns the name of the VolumeAttachment for a volume on a node.
pub(super) fn attachment(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::digest(format!("{handle}{driver}{node}"));
    format!("{PREFIX}{}", HEXLOWER.encode(&digest))
}

/// Returns the VolumeAttachment name for a unique volume name, or `None` if it is not a CSI volume.
pub(super) fn attachment_of(unique: &str, node: &str) -> Option<String> {
    let (driver, handle) = unique.strip_prefix(PLUGIN)?.split_once('^')?;
    Some(attachment(driver, handle, node))
}

/// Returns whether a VolumeAttachment's name has the form that this controller uses.
pub(super) fn is_ours(attachment: &str) -> bool {
    let digest = attachment.strip_prefix(PREFIX);
    digest.is_some_and(|digest| digest.len() == 64 && HEXLOWER.decode(digest.as_bytes()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unique_name_maps_to_attachment_name() {
        let name = attachment("d.example.com", "vol-1^2", "n");
        assert!(is_ours(&name), "{name}");
        assert_eq!(attachment_of(&unique("d.example.com", "vol-1^2"), "n"), Some(name));
        assert_eq!(attachment_of("kubernetes.io/nfs/a", "n"), None);
        assert!(!is_ours("csi-mine"));
    }

    /// SHA-256 of "abc", from FIPS 180-2.
    #[test]
    fn attachment_name_hashes_handle_driver_and_node() {
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(attachment("b", "a", "c"), format!("csi-{digest}"));
    }
}

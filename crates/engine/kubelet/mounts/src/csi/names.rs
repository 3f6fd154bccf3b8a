//! CSI volume and VolumeAttachment names, which must match those that the control plane and drivers compute.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

fn hashed(text: &str) -> String {
    format!("csi-{}", HEXLOWER.encode(&Sha256::digest(text)))
}

/// Returns a volume's name in a Node's `volumesInUse` and `volumesAttached`.
pub(crate) fn unique(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Returns the name of the VolumeAttachment for a volume on a node.
pub(super) fn attachment(driver: &str, handle: &str, node: &str) -> String {
    hashed(&format!("{handle}{driver}{node}"))
}

/// Returns the volume handle of an inline ephemeral volume.
pub(crate) fn ephemeral_handle(pod_uid: &str, volume: &str) -> String {
    hashed(&format!("{pod_uid}{volume}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SHA-256 of "abc", from FIPS 180-2.
    #[test]
    fn names_hash_their_parts_in_upstream_order() {
        let digest = "csi-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(attachment("b", "a", "c"), digest);
        assert_eq!(ephemeral_handle("a", "bc"), digest);
    }
}

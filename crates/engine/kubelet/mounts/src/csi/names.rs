//! Names that the control plane and drivers compute the same way.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

fn hashed(text: &str) -> String {
    format!("csi-{}", HEXLOWER.encode(&Sha256::digest(text)))
}

/// Name of a volume in `volumesInUse` and `volumesAttached` of a Node.
pub(crate) fn unique(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// Name of the VolumeAttachment for a volume on a node.
pub(super) fn attachment(driver: &str, handle: &str, node: &str) -> String {
    hashed(&format!("{handle}{driver}{node}"))
}

/// What a driver calls a volume that belongs to a pod.
pub(crate) fn ephemeral_handle(pod_uid: &str, volume: &str) -> String {
    hashed(&format!("{pod_uid}{volume}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SHA-256 of "abc", from FIPS 180-2.
    #[test]
    fn digests_are_of_the_parts_in_order() {
        let digest = "csi-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(attachment("b", "a", "c"), digest);
        assert_eq!(ephemeral_handle("a", "bc"), digest);
    }
}

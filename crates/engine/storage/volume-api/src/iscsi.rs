//! The name of an in-tree iSCSI volume, on which the attach/detach controller and the kubelet must agree.

/// The prefix of each [`unique_name`].
pub const PLUGIN: &str = "kubernetes.io/iscsi/";

/// Returns the name of a LUN in a Node's `volumesInUse` and `volumesAttached`.
pub fn unique_name(target_portal: &str, iqn: &str, lun: i32) -> String {
    format!("{PLUGIN}{target_portal}:{iqn}:{lun}")
}

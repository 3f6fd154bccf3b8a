//! CSI migration: in-tree volume plugins and the CSI drivers that replaced them.

/// Name prefix of in-tree plugins.
const IN_TREE: &str = "kubernetes.io/";

const DRIVERS: [(&str, &str); 7] = [
    ("kubernetes.io/aws-ebs", "ebs.csi.aws.com"),
    ("kubernetes.io/azure-disk", "disk.csi.azure.com"),
    ("kubernetes.io/azure-file", "file.csi.azure.com"),
    ("kubernetes.io/cinder", "cinder.csi.openstack.org"),
    ("kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
    ("kubernetes.io/portworx-volume", "pxd.portworx.com"),
    ("kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com"),
];

/// Returns the CSI driver that replaced an in-tree plugin.
pub(crate) fn driver_of(plugin: &str) -> Option<&'static str> {
    let found = DRIVERS.iter().find(|(name, _)| *name == plugin);
    found.map(|(_, driver)| *driver)
}

/// Returns the effective provisioner for a name, or `None` for an in-tree plugin without a CSI driver. No in-tree
/// plugins are built in.
pub(crate) fn provisioner(name: &str) -> Option<&str> {
    driver_of(name).or_else(|| (!name.starts_with(IN_TREE)).then_some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_tree_names_map_to_csi_drivers() {
        assert_eq!(provisioner("kubernetes.io/gce-pd"), Some("pd.csi.storage.gke.io"));
        assert_eq!(provisioner("kubernetes.io/no-provisioner"), None);
        assert_eq!(provisioner("example.com/nfs"), Some("example.com/nfs"));
    }
}

//! The table of settings: one row for each flag of `engenho up`.

use engenho_kensa::FileRole::{Keys, KubeletConfig, Service};

use super::setting::SentTo::{AllMembers, Nodes, NodesWithRepository, NodesWithS3};
use super::setting::UsedBy::{All, Control, Pods, S3, Schedule, Serving};
use super::setting::{Setting, announced, cluster, creation, machine};

// Advice for the settings that `engenho dev` refuses.
const OWN_NAMES: &str = "remove it: the members are n1, n2 and so on, and `engenho dev create NAME` names a cluster";
const OWN_PORTS: &str = "remove it: each member gets free ports, starting at --base-port";
const OWN_ADDRESSES: &str = "remove it: each member gets its own address on a private network";
const OWN_KUBECONFIG: &str = "remove it: the cluster's kubeconfig already leads to a running member";
const OWN_ETCD_SOCKET: &str = "remove it, and use etcd.sock in a member's directory";
const OWN_DIRECTORIES: &str = "remove it: the members would share the kubelet's directories";
pub(super) const OWN_CLUSTER: &str = "remove it: the members form a cluster of their own";

/// All settings, sorted by key. [`Setting`] describes the properties.
#[rustfmt::skip]
pub(crate) const SETTINGS: &[Setting] = &[
    cluster("admission-control-config-file", Serving).live().shared().guards_access().scanned(Service),
    machine("advertise", All).not_in_dev(OWN_ADDRESSES),
    machine("api", All).not_in_dev(OWN_PORTS),
    announced("api-vip", Serving).not_in_dev(OWN_KUBECONFIG),
    cluster("audit-policy", Serving).live().guards_access().scanned(Service),
    cluster("authentication-config", Serving).live().shared().grants_access().scanned(Service),
    cluster("authentication-token-webhook-config-file", Serving).live().shared().secret().grants_access().scanned(Keys),
    cluster("authentication-token-webhook-version", Serving).live(),
    cluster("authorization-config", Serving).live().shared().guards_access().scanned(Service),
    cluster("certificate-lifetime", Serving).sent_to(Nodes),
    creation("cluster-domain", All),
    machine("cni", Pods),
    machine("content", Serving).not_in_dev(OWN_PORTS),
    machine("data-dir", All),
    cluster("direct-routes", Serving).sent_to(Nodes).shared(),
    cluster("disable", Serving).sent_to(Nodes).shared(),
    cluster("election-timeout-ms", All).sent_to(AllMembers).shared(),
    cluster("encrypt-resources", Serving).shared().guards_access(),
    machine("etcd", Serving).not_in_dev(OWN_ETCD_SOCKET),
    machine("etcd-insecure", Serving).not_in_dev(OWN_ETCD_SOCKET),
    cluster("etcd-quota", Serving).shared(),
    cluster("etcd-registry-writes", Serving).shared().guards_access(),
    cluster("fake-nodes", Serving),
    cluster("fake-ready-after-ms", Serving),
    creation("feature-gates", All),
    creation("format-level", All),
    machine("gateway-access-log", Control),
    cluster("helm-job-image", Serving).shared(),
    machine("image-credential-provider-bin-dir", Serving),
    machine("image-credential-provider-config", Serving).scanned(Service),
    machine("image-quota", All),
    machine("join-peers", All).not_in_dev(OWN_CLUSTER),
    machine("join-secret-file", All).scanned(Keys).not_in_dev(OWN_CLUSTER),
    machine("key-provider", Control),
    machine("kubelet-config", Serving).scanned(KubeletConfig),
    creation("kubernetes-version", All),
    machine("label", Serving),
    announced("lb-pool", Serving),
    machine("lease-reads", All),
    machine("log", All),
    machine("log-level", All).live(),
    machine("mesh", All).not_in_dev(OWN_PORTS),
    machine("metrics", All).not_in_dev(OWN_PORTS),
    machine("name", All).not_in_dev(OWN_NAMES),
    machine("no-discovery", All),
    machine("no-self-upgrade", All),
    machine("node-ip", All).not_in_dev(OWN_ADDRESSES),
    cluster("node-monitor-grace-period", Serving).shared(),
    machine("otlp-endpoint", All),
    machine("otlp-sample-ratio", All),
    machine("peer", All).not_in_dev(OWN_ADDRESSES),
    machine("pin-image", All),
    creation("pod-cidr", All),
    cluster("pod-encryption", Serving).sent_to(Nodes).live().shared(),
    machine("pod-mtu", Pods),
    cluster("profile", All).sent_to(Nodes).shared().guards_access(),
    cluster("registries", All).sent_to(Nodes).live().secret().scanned(Service),
    cluster("requestheader-allowed-names", Serving).guards_access(),
    cluster("requestheader-client-ca-file", Serving).grants_access().scanned(Service),
    machine("runtime", All),
    cluster("s3-credentials-file", S3).sent_to(NodesWithS3).secret().scanned(Keys),
    cluster("s3-endpoint", S3).sent_to(NodesWithS3),
    cluster("s3-region", S3).sent_to(NodesWithS3),
    cluster("scheduler-config", Serving).shared(),
    creation("service-account-issuer", All),
    creation("service-cidr", All),
    machine("snapshot-dir", Control),
    cluster("snapshot-interval", Control),
    cluster("snapshot-keep", Control),
    cluster("snapshot-passphrase-file", Control).secret().scanned(Keys),
    cluster("snapshot-s3", Control),
    machine("standard-paths", Serving).not_in_dev(OWN_DIRECTORIES),
    cluster("store-quota", Serving).shared(),
    cluster("store-retention", Serving).shared(),
    machine("taint", Serving),
    machine("ticket-file", All).scanned(Keys).not_in_dev(OWN_CLUSTER),
    machine("tls-san", Serving).live(),
    cluster("token-auth-file", Serving).live().secret().grants_access().scanned(Keys),
    cluster("volume-backup-check-interval", Schedule).sent_to(Nodes),
    cluster("volume-backup-interval", Pods).sent_to(Nodes),
    cluster("volume-backup-keep", Schedule).sent_to(Nodes),
    cluster("volume-backup-keep-daily", Schedule).sent_to(Nodes),
    cluster("volume-backup-keep-monthly", Schedule).sent_to(Nodes),
    cluster("volume-backup-keep-weekly", Schedule).sent_to(Nodes),
    cluster("volume-backup-max-pause", Pods).sent_to(Nodes),
    cluster("volume-backup-namespace-limit", Pods).sent_to(Nodes),
    cluster("volume-backup-passphrase-file", Schedule).sent_to(NodesWithRepository).secret().scanned(Keys),
    cluster("volume-backup-repository", Pods).sent_to(Nodes),
    cluster("volume-backup-timeout", Pods).sent_to(Nodes),
    machine("witness", All).not_in_dev(OWN_CLUSTER),
    machine("zone", All),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::setting::SentTo;
    use crate::cli::{SettingClass, member_keys};

    #[test]
    fn every_flag_of_up_has_one_row() {
        let keys = member_keys();
        for key in &keys {
            assert!(
                Setting::find(&key.name).is_some(),
                "add a row for --{} to SETTINGS",
                key.name
            );
        }
        assert_eq!(
            Vec::from_iter(SETTINGS.iter().map(|row| row.key)),
            Vec::from_iter(keys.iter().map(|key| key.name.as_str())),
            "a row is repeated, out of order, or has no flag"
        );
    }

    #[test]
    fn only_stored_settings_have_the_properties_of_storage() {
        for row in SETTINGS.iter().filter(|row| row.class != SettingClass::Cluster) {
            assert_eq!(row.sent_to, SentTo::ControlMembers, "{}", row.key);
            assert!(!row.is_shared && !row.is_secret && !row.guards_access, "{}", row.key);
        }
    }

    #[test]
    fn help_marks_exactly_the_shared_settings() {
        for key in member_keys() {
            assert_eq!(
                key.help.contains("[must match on all members]"),
                key.is_shared(),
                "{}",
                key.name
            );
        }
    }
}

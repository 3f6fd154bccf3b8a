//! The class of each configuration key: whether it belongs to the machine or to the cluster.

use super::ConfigKey;

/// The owner of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingClass {
    /// Each member has its own value.
    Machine,
    /// The cluster stores it, and `engenho config set` changes it.
    Cluster,
    /// The cluster gets it from its first member, and keeps it.
    Creation,
    /// The cluster stores the value that a member's flag announces.
    Announced,
}

impl SettingClass {
    /// Returns the class of a key, or `None` if there is no such key.
    pub fn of(key: &str) -> Option<Self> {
        let mut lists = CLASSES.iter();
        lists
            .find(|(_, keys)| keys.split(' ').any(|known| known == key))
            .map(|(class, _)| *class)
    }

    /// Returns the name that the manual and `engenho config show` use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Cluster => "cluster",
            Self::Creation => "cluster, at creation",
            Self::Announced => "cluster, by flag",
        }
    }
}

impl ConfigKey {
    /// Returns the key's class.
    pub fn class(&self) -> SettingClass {
        SettingClass::of(&self.name).unwrap_or(SettingClass::Machine)
    }
}

/// A new key of the class `Cluster` reaches only control members, unless `crate::settings::keys` says otherwise.
const CLASSES: [(SettingClass, &str); 4] = [
    (
        SettingClass::Machine,
        "advertise api cni content data-dir etcd etcd-insecure gateway-access-log image-credential-provider-bin-dir \
         image-credential-provider-config image-quota key-provider kubelet-config label lease-reads log log-level mesh \
         join-peers join-secret-file \
         metrics name no-discovery no-self-upgrade node-ip otlp-endpoint otlp-sample-ratio peer pin-image pod-mtu \
         runtime snapshot-dir standard-paths taint ticket-file tls-san witness zone",
    ),
    (
        SettingClass::Cluster,
        "admission-control-config-file audit-policy authentication-config authentication-token-webhook-config-file \
         authentication-token-webhook-version authorization-config certificate-lifetime direct-routes disable \
         election-timeout-ms encrypt-resources etcd-quota etcd-registry-writes fake-nodes fake-ready-after-ms \
         helm-job-image node-monitor-grace-period pod-encryption profile registries requestheader-allowed-names \
         requestheader-client-ca-file s3-credentials-file s3-endpoint s3-region scheduler-config snapshot-interval \
         snapshot-keep snapshot-passphrase-file snapshot-s3 store-quota store-retention token-auth-file \
         volume-backup-check-interval volume-backup-max-pause volume-backup-namespace-limit \
         volume-backup-interval volume-backup-keep volume-backup-keep-daily volume-backup-keep-monthly \
         volume-backup-keep-weekly volume-backup-passphrase-file volume-backup-repository volume-backup-timeout",
    ),
    (
        SettingClass::Creation,
        "cluster-domain feature-gates format-level kubernetes-version pod-cidr service-account-issuer service-cidr",
    ),
    (SettingClass::Announced, "api-vip lb-pool"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_exactly_one_class() {
        let keys = crate::cli::member_keys();
        for key in &keys {
            assert!(SettingClass::of(&key.name).is_some(), "add {} to CLASSES", key.name);
            assert!(!key.is_shared() || key.class() == SettingClass::Cluster, "{}", key.name);
        }
        let listed = CLASSES.iter().flat_map(|(_, keys)| keys.split(' '));
        assert_eq!(listed.count(), keys.len(), "a key is listed twice, or does not exist");
    }
}

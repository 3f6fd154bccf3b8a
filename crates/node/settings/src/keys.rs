//! Lookups in the table of settings: which are storable, secret or guard the API, and which members need them.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use engenho_cli::effective::ConfigKey;
use engenho_cli::setting::{SentTo, Setting, SettingClass};
use foundation::failure::{Failure, FailureKind};
use revoada_core::Class;

use super::failure;
use crate::flags::member_keys;

pub(crate) const S3_CREDENTIALS: &str = "s3-credentials-file";
pub(crate) const S3_ENDPOINT: &str = "s3-endpoint";
pub(crate) const POD_ENCRYPTION: &str = "pod-encryption";
pub(crate) const PROXY_CA: &str = "requestheader-client-ca-file";
pub(crate) const PROXY_NAMES: &str = "requestheader-allowed-names";
pub(crate) const BACKUP: &str = "backup";
pub(crate) const REPOSITORY: &str = "volume-backup-repository";
pub(crate) const PASSPHRASE: &str = "volume-backup-passphrase-file";

static KEYS: LazyLock<Vec<ConfigKey>> = LazyLock::new(member_keys);

/// Returns the keys of all classes.
pub fn all() -> &'static [ConfigKey] {
    &KEYS
}

/// Returns the keys that the cluster can store.
pub(crate) fn storable() -> impl Iterator<Item = &'static ConfigKey> {
    all().iter().filter(|key| key.class() == SettingClass::Cluster)
}

/// Returns the storable key of this name.
pub(crate) fn find(name: &str) -> Option<&'static ConfigKey> {
    all()
        .iter()
        .find(|key| key.name == name && key.class() == SettingClass::Cluster)
}

/// Like [`find`], with the reason that the cluster cannot store the key.
pub fn require(name: &str) -> Result<&'static ConfigKey, Failure> {
    find(name).ok_or_else(|| {
        let message = match Setting::find(name).map(|row| row.class) {
            Some(SettingClass::Machine) => {
                format!("{name} is a setting of each machine: set it in that member's flags or configuration file")
            }
            Some(SettingClass::Creation) if name == "kubernetes-version" => {
                format!("{name} changes only by an upgrade: run `engenho upgrade kubernetes`")
            }
            Some(SettingClass::Creation) => {
                format!("{name} is fixed when the cluster is created: see `engenho status -o json`")
            }
            Some(SettingClass::Announced) => {
                format!("the cluster takes {name} from a member's flag: set --{name} on a control member")
            }
            None if name.starts_with("release-key") => {
                "release keys are kept in the chain: use `engenho upgrade keys`".to_owned()
            }
            _ => format!("there is no setting {name:.64}: see `engenho config show` for the keys and their classes"),
        };
        failure(FailureKind::Usage, message)
    })
}

/// A key of a later release counts as secret.
pub fn is_secret(name: &str) -> bool {
    Setting::find(name).is_none_or(|row| row.is_secret)
}

/// Returns a member's own texts of a key, without the user and password of an S3 endpoint.
pub(crate) fn without_userinfo(name: &str, values: &[String]) -> Vec<String> {
    let strip = |text: &String| match text.rsplit_once('@').filter(|_| name == S3_ENDPOINT) {
        Some((before, host)) => {
            let scheme = ["https://", "http://"]
                .into_iter()
                .find(|scheme| before.starts_with(scheme));
            format!("{}{host}", scheme.unwrap_or_default())
        }
        None => text.clone(),
    };
    values.iter().map(strip).collect()
}

/// Returns whether the value itself is secret. The path of a secret file is not.
fn is_secret_text(name: &str) -> bool {
    is_secret(name) && find(name).is_some_and(|key| !key.is_path)
}

/// Returns a member's own texts of a key for display.
pub fn shown(name: &str, values: &[String]) -> Vec<String> {
    match is_secret_text(name) {
        true => vec!["(secret)".to_owned(); values.len()],
        false => without_userinfo(name, values),
    }
}

/// Returns whether a setting opens the repository of volume backups. A node uses that through a control member.
pub fn opens_backups(name: &str) -> bool {
    Setting::find(name).is_some_and(|row| row.opens_backups)
}

pub fn guards_access(name: &str) -> bool {
    Setting::find(name).is_some_and(|row| row.guards_access)
}

/// Returns whether a setting lets users in.
pub(crate) fn grants_access(name: &str) -> bool {
    Setting::find(name).is_some_and(|row| row.grants_access)
}

/// Returns whether a member reads the setting's file whenever it needs it, as it does with passphrases.
pub(crate) fn is_read_at_each_use(name: &str) -> bool {
    is_secret(name) && find(name).is_some_and(|key| !key.is_live())
}

/// Returns whether a member of `class` needs a setting. `repository` is the cluster's for volume backups.
pub(crate) fn is_needed(name: &str, class: Class, repository: Option<&str>) -> bool {
    let sent_to = Setting::find(name).map_or(SentTo::ControlMembers, |row| row.sent_to);
    match (class, sent_to) {
        (Class::Control, _) | (_, SentTo::AllMembers) | (Class::Node, SentTo::Nodes) => true,
        (Class::Node, SentTo::NodesWithRepository) => repository.is_some(),
        (Class::Node, SentTo::NodesWithS3) => repository.is_some_and(|location| location.starts_with("s3://")),
        (Class::Node, SentTo::ControlMembers) | (Class::Witness, _) => false,
    }
}

/// Returns whether a member of `class` needs a setting with any repository.
pub fn may_be_needed(name: &str, class: Class) -> bool {
    is_needed(name, class, Some("s3://"))
}

/// Returns the keys that only control members use.
pub fn of_control_members() -> BTreeSet<String> {
    let unused = storable().filter(|key| !may_be_needed(&key.name, Class::Node));
    unused.map(|key| key.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn userinfo_is_removed_only_from_the_s3_endpoint() {
        for (name, text, expected) in [
            (S3_ENDPOINT, "https://u:p@/w@s3.test:9000", "https://s3.test:9000"),
            (S3_ENDPOINT, "u:p@s3.test", "s3.test"),
            (S3_ENDPOINT, "http://s3.test", "http://s3.test"),
            ("helm-job-image", "helm@sha256:1", "helm@sha256:1"),
        ] {
            assert_eq!(without_userinfo(name, &[text.to_owned()]), [expected]);
        }
    }

    #[test]
    fn secret_url_is_hidden_but_not_the_path_of_a_secret() {
        for (name, expected) in [
            ("notify", "(secret)"),
            ("heartbeat", "(secret)"),
            ("registries", "/text"),
        ] {
            assert_eq!(shown(name, &["/text".to_owned()]), [expected]);
        }
    }

    #[test]
    fn node_needs_at_most_the_secrets_of_its_images_and_backups() {
        let secrets = |class, repository| {
            let names = storable().map(|key| key.name.as_str());
            Vec::from_iter(names.filter(|name| is_secret(name) && is_needed(name, class, repository)))
        };
        assert_eq!(secrets(Class::Witness, Some("s3://b")), [""; 0]);
        assert_eq!(secrets(Class::Node, None), ["registries"]);
        assert_eq!(
            secrets(Class::Node, Some("/mnt")),
            ["registries", "volume-backup-passphrase-file"]
        );
        assert!(secrets(Class::Node, Some("s3://b")).contains(&S3_CREDENTIALS));
    }
}

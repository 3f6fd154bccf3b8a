//! The flags of a member. Each is a setting, and has a row in [`engenho_cli::setting_table`].

mod cluster;
mod data;
mod lifecycle;
mod node;
mod otlp;
mod traffic;
mod volume_backup;

use std::path::PathBuf;

use clap::{ArgAction, Args, CommandFactory, Parser};
use engenho_cli::effective::ConfigKey;
use engenho_cli::global::Common;
use engenho_cli::join_secret::{JoinSecretFlags, secret_path};

pub use self::data::registries;
pub use self::lifecycle::{S3FolderFlags, S3ServerFlags, SnapshotDirFlag};
pub use self::node::NodeFlags;
pub use self::otlp::{OtlpFlags, SAMPLE_RATIO_KEY};
pub use self::volume_backup::RepositoryFlags;

/// Run a member in the foreground, creating a new cluster on first start
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho up\n  \
    engenho up --advertise 203.0.113.7 --zone rack-1\n  \
    engenho up --data-dir /tmp/a --api 127.0.0.1:16443 --mesh 127.0.0.1:17443 --metrics off\n\n\
    If the data directory already belongs to a cluster, the member resumes there. SIGTERM stops it gracefully.\n\
    The administrator's kubeconfig is written to DATA_DIR/admin.kubeconfig.")]
pub struct UpArgs {
    /// Join with the ticket in this file instead of creating a cluster; ignored once the member has joined
    #[arg(long, value_name = "FILE", value_parser = secret_path())]
    pub ticket_file: Option<PathBuf>,
    /// Join as a witness, which votes but serves no API and runs no pods; requires --ticket-file or a join secret
    #[arg(long)]
    pub witness: bool,
    #[command(flatten)]
    pub node: NodeFlags,
    #[command(flatten)]
    pub join_secret: JoinSecretFlags,
}

/// `engenho up` without the other commands, the environment and the configuration file.
#[derive(Debug, Parser)]
#[command(name = "up")]
pub(crate) struct UpLine {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    pub up: UpArgs,
}

/// Returns the configuration keys of `engenho up`, sorted by name.
pub fn member_keys() -> Vec<ConfigKey> {
    let mut command = UpLine::command();
    command.build();
    let arguments = command.get_arguments();
    let key = |arg: &clap::Arg| {
        let name = arg
            .get_long()
            .filter(|name| !arg.is_hide_set() && !["config", "help", "kubeconfig", "context", "dev"].contains(name))?;
        let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
        let choices = arg
            .get_possible_values()
            .into_iter()
            .filter(|value| !is_switch && !value.is_hide_set());
        Some(ConfigKey {
            name: name.to_owned(),
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
            default: arg
                .get_default_values()
                .iter()
                .map(|value| value.to_string_lossy().into_owned())
                .collect(),
            choices: choices.map(|value| value.get_name().to_owned()).collect(),
            is_list: matches!(arg.get_action(), ArgAction::Append),
            is_switch,
            is_path: matches!(arg.get_value_names(), Some([name]) if name == "FILE" || name == "DIR"),
        })
    };
    let mut keys: Vec<ConfigKey> = arguments.filter_map(key).collect();
    keys.sort_by(|one, other| one.name.cmp(&other.name));
    keys
}

#[cfg(test)]
mod tests {
    use engenho_cli::setting::{SentTo, Setting, SettingClass};
    use engenho_cli::setting_table::SETTINGS;

    use super::*;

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

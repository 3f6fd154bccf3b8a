//! The scope of each command, which decides the global flags that it uses.

use super::{
    BinaryCommand, Command, ConfigCommand, ImageCommand, JoinSecretCommand, KeysCommand, ReleaseKeysCommand,
    SettingsCommand, UpgradeCommand, VolumeCommand,
};

/// The object that a command acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// A cluster, through either `--data-dir` or `--kubeconfig`.
    Cluster,
    /// The member in `--data-dir`. A kubeconfig is refused.
    Member,
    /// The member in `--data-dir` together with the cluster in `--kubeconfig`.
    MemberAndCluster,
    /// This host and its `--data-dir`, without a request to any member.
    Host,
    /// Only the cluster in `--kubeconfig`.
    Kubeconfig,
    /// A backup repository. A kubeconfig is refused, and no member is needed.
    Repository,
    /// Only its arguments.
    Offline,
}

impl Scope {
    /// Returns the scope of a command.
    pub(crate) fn of(command: &Command) -> Self {
        match command {
            Command::Status(_)
            | Command::Ui(_)
            | Command::Promote(_)
            | Command::Demote(_)
            | Command::Drain { .. }
            | Command::Release(_)
            | Command::Class(_)
            | Command::Rotate(_)
            | Command::Expel(_)
            | Command::Export(_)
            | Command::Ticket(_)
            | Command::Kubeconfig(_)
            | Command::Chain { .. }
            | Command::Compliance { .. }
            | Command::Explain { .. }
            | Command::Formation { .. } => Self::Cluster,
            Command::Up(_)
            | Command::Join(_)
            | Command::Install(_)
            | Command::Uninstall(_)
            | Command::Reset(_)
            | Command::Leave(_)
            | Command::Recover(_)
            | Command::SupportBundle(_)
            | Command::Snapshot { .. } => Self::Member,
            Command::Import(_) => Self::MemberAndCluster,
            Command::Dev { .. } | Command::Doctor(_) => Self::Host,
            Command::Forward => Self::Kubeconfig,
            Command::Audit { .. }
            | Command::Caixa { .. }
            | Command::Completion(_)
            | Command::Envtest(_)
            | Command::Man { .. }
            | Command::Version(_) => Self::Offline,
            Command::Binary { command } => match command {
                BinaryCommand::List(_) => Self::Cluster,
                BinaryCommand::Fetch { .. } => Self::Member,
            },
            Command::Config { command } => match command {
                ConfigCommand::Show { .. } | ConfigCommand::Check { .. } => Self::Host,
                ConfigCommand::Schema => Self::Offline,
                ConfigCommand::Settings(SettingsCommand::Adopt { .. }) => Self::Member,
                ConfigCommand::Settings(
                    SettingsCommand::Get { .. } | SettingsCommand::Set { .. } | SettingsCommand::Unset { .. },
                ) => Self::Cluster,
            },
            Command::Image { command } => match command {
                ImageCommand::Peers(_) => Self::Cluster,
                ImageCommand::Import(_) | ImageCommand::Pull(_) | ImageCommand::List(_) | ImageCommand::Rm { .. } => {
                    Self::Member
                }
            },
            Command::JoinSecret { command } => match command {
                JoinSecretCommand::Generate { .. } => Self::Offline,
                JoinSecretCommand::Add { .. } => Self::Cluster,
            },
            Command::Keys { command } => match command {
                KeysCommand::Status(_) | KeysCommand::Finish(_) => Self::Cluster,
                KeysCommand::Passphrase { .. } => Self::Member,
            },
            Command::Upgrade(args) => args.command.as_ref().map_or(Self::Member, Self::of_upgrade),
            Command::Volume { command } => Self::of_volume(command),
        }
    }

    fn of_upgrade(command: &UpgradeCommand) -> Self {
        match command {
            UpgradeCommand::Status(_)
            | UpgradeCommand::Abort(_)
            | UpgradeCommand::Finalize { .. }
            | UpgradeCommand::Kubernetes { .. } => Self::Cluster,
            UpgradeCommand::Keys { command, .. } => match command {
                None | Some(ReleaseKeysCommand::List(_)) => Self::Cluster,
                Some(ReleaseKeysCommand::Add { .. } | ReleaseKeysCommand::Remove { .. }) => Self::Member,
            },
        }
    }

    fn of_volume(command: &VolumeCommand) -> Self {
        match command {
            VolumeCommand::Claims(_) | VolumeCommand::Replicas(_) => Self::Cluster,
            VolumeCommand::List(_)
            | VolumeCommand::Delete { .. }
            | VolumeCommand::Backup(_)
            | VolumeCommand::Check(_)
            | VolumeCommand::Rehearse(_)
            | VolumeCommand::Usage(_) => Self::Member,
            VolumeCommand::Restore(_) | VolumeCommand::Adopt(_) | VolumeCommand::Move(_) => Self::MemberAndCluster,
            VolumeCommand::Backups(_) | VolumeCommand::Forget(_) => Self::Repository,
        }
    }
}

//! Fallback hints, by command, for errors that carry no advice of their own.

use crate::cli::{Command, ImageCommand, SnapshotCommand, VolumeCommand};

/// Returns the next step after `command` has failed, or `None` if its `--help` is the best place to look.
pub(super) fn fallback(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::Up(_) | Command::Join(_) => {
            "fix the cause and start the member again; --log-level debug shows more detail"
        }
        Command::Install(_) => "fix the cause and run `engenho install` again",
        Command::Uninstall(_) => "fix the cause and run `engenho uninstall` again",
        Command::Reset(_) => "fix the cause and run `engenho reset` again",
        Command::Ui(_) => "pass --kubeconfig with a file from `engenho kubeconfig`, whose member is running",
        Command::Dev { .. } => "run again with --logs to see the members' logs",
        Command::Explain { .. } => "check the pod with `kubectl get pods -A`, and the leader with `engenho status`",
        Command::Binary { .. } => "run `engenho binary list` to see which members have which binary",
        Command::Volume { command } => match command {
            VolumeCommand::List(_) | VolumeCommand::Delete { .. } => {
                "run `engenho volume list` to see this machine's volumes"
            }
            VolumeCommand::Replicas(_) => "see `engenho status` and `engenho volume status`, and try again",
            VolumeCommand::Backup(_)
            | VolumeCommand::Backups(_)
            | VolumeCommand::Restore(_)
            | VolumeCommand::Forget(_) => "check the claim, --repository and --passphrase-file",
            VolumeCommand::Adopt(_)
            | VolumeCommand::Move(_)
            | VolumeCommand::Claims(_)
            | VolumeCommand::Usage(_)
            | VolumeCommand::Check(_)
            | VolumeCommand::Rehearse(_) => return None,
        },
        Command::Image { command } => match command {
            ImageCommand::Import(_) => "pass a `docker save` archive or an OCI image layout that the member can read",
            ImageCommand::Pull(_) => "check the image reference, and the registry's CA and credentials in --registries",
            ImageCommand::Rm { .. } | ImageCommand::Peers(_) => "run `engenho image list` to see this member's images",
            ImageCommand::List(_) => "see the member's log for errors of the image store",
        },
        Command::Snapshot { command } => match command {
            SnapshotCommand::Save { .. } => "check that the destination is writable, and see the member's log",
            SnapshotCommand::List { .. } => "check --snapshot-dir, or --snapshot-s3 and the AWS_* variables",
            SnapshotCommand::Inspect(_) | SnapshotCommand::Restore { .. } => {
                "check that the snapshot is complete and that --passphrase-file has its passphrase"
            }
        },
        Command::Import(_) => "fix the cause and run the command again; an import resumes where it stopped",
        Command::Export(_) => "check that --out is a writable directory, and see `engenho status`",
        Command::Upgrade(_) => "see `engenho upgrade status` and the leader's log",
        Command::Keys { .. } | Command::Rotate(_) => "see `engenho keys status` and the leader's log",
        Command::Formation { .. }
        | Command::Promote(_)
        | Command::Demote(_)
        | Command::Drain { .. }
        | Command::Release(_)
        | Command::Class(_)
        | Command::Leave(_)
        | Command::Expel(_)
        | Command::Recover(_) => "run `engenho status` to see the members' current roles and states",
        Command::Status(_)
        | Command::Ticket(_)
        | Command::JoinSecret { .. }
        | Command::Kubeconfig(_)
        | Command::Chain { .. }
        | Command::Compliance { .. } => "see the member's log for details",
        Command::Config { .. }
        | Command::Envtest(_)
        | Command::Forward
        | Command::SupportBundle(_)
        | Command::Man { .. }
        | Command::Audit { .. }
        | Command::Doctor(_)
        | Command::Completion(_)
        | Command::Caixa { .. }
        | Command::Version(_) => return None,
    })
}

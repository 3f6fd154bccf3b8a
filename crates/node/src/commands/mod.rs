//! The list of commands, and the steps that precede each of them.

pub(crate) mod access;
mod audit;
mod backup;
mod binary;
mod caixa;
mod chain;
mod chain_evidence;
mod cluster_settings;
mod completion;
mod compliance;
pub(crate) mod config;
mod declare;
pub(crate) mod dev;
mod doctor;
mod envtest;
mod expel;
mod explain;
mod formation;
mod forward;
mod history;
mod image;
mod image_stream;
mod import;
mod import_gateway;
mod install;
mod join_secret;
mod key_exposure;
mod keys;
mod kubeconfig;
mod maintenance;
mod member;
mod missing_sudo;
mod notify;
mod ready;
mod recover;
mod release_keys;
mod reset;
mod restore;
mod role;
mod shutdown;
pub(crate) mod snapshot;
mod status;
mod support_bundle;
pub(crate) mod target;
mod ticket;
mod ui;
mod upgrade;
mod upgrade_kubernetes;
mod version;
pub(crate) mod volume;
mod volume_backup;
mod volume_check;
mod volume_claims;
mod volume_move;
mod volume_replicas;
mod volume_usage;

use engenho_cli::output::{confirm, print_json, unencodable};
use engenho_cli::process::block_on;
use engenho_cli::stream;
use engenho_dev::flags::DevCommand;
use foundation::clock::now_ms;
use foundation::failure::FailureKind;
use serde_json::json;

use self::chain::ChainCommand;
use self::config::ConfigCommand;
use self::dev::DevLine;
use crate::cli::{Cli, LogFlags, LogFormat, NodeFlags};
use crate::output::{CommandError, note, rfc3339};

pub(crate) use self::declare::{Invocation, Profile, Run};
pub(crate) use engenho_cli::global::Scope;

const LOG_HINT: &str = "see the member's log for details";
const ROLES_HINT: &str = "run `engenho status` to see the members' current roles and states";

declare::commands! {
    "Daily use" {
        Status(status::StatusArgs),
        Ui(ui::UiArgs),
        History(history::HistoryArgs),
        #[command(subcommand)] Config(config::ConfigCommand),
        #[command(subcommand)] Backup(backup::BackupCommand),
        Restore(restore::RestoreArgs),
        Drain(maintenance::DrainArgs),
        Release(maintenance::ReleaseArgs),
        Reboot(maintenance::RebootArgs),
        Upgrade(upgrade::UpgradeArgs),
    }
    "Try and test" {
        Dev(dev::DevLine),
        Envtest(engenho_envtest::EnvtestArgs),
    }
    "Set up" {
        Doctor(doctor::DoctorArgs),
        Install(install::InstallArgs),
        Ticket(ticket::TicketArgs),
        Kubeconfig(kubeconfig::KubeconfigArgs),
        Forward(forward::ForwardArgs),
        #[command(subcommand)] JoinSecret(join_secret::JoinSecretCommand),
        Up(engenho_settings::flags::UpArgs),
        Join(member::JoinArgs),
    }
    "Run applications" {
        #[command(subcommand)] Image(image::ImageCommand),
        #[command(subcommand)] Volume(volume::VolumeCommand),
        #[command(subcommand)] Explain(explain::ExplainCommand),
        #[command(subcommand)] Caixa(caixa::CaixaCommand),
    }
    "Maintain machines and roles" {
        Shutdown(shutdown::ShutdownArgs),
        #[command(subcommand)] Notify(notify::NotifyCommand),
        #[command(subcommand)] Formation(formation::FormationCommand),
        Promote(role::PromoteArgs),
        Demote(role::DemoteArgs),
        Class(access::ClassArgs),
        #[command(subcommand)] Binary(binary::BinaryCommand),
    }
    "Remove a machine" {
        Leave(role::LeaveArgs),
        Expel(expel::ExpelArgs),
        Uninstall(engenho_install::UninstallArgs),
        Reset(reset::ResetArgs),
    }
    "Recover" {
        Recover(recover::RecoverArgs),
        #[command(subcommand)] Snapshot(snapshot::SnapshotCommand),
        SupportBundle(support_bundle::SupportBundleArgs),
    }
    "Move in and out" {
        Import(import::ImportArgs),
        Export(import::ExportArgs),
    }
    "Secure and audit" {
        Rotate(keys::RotateArgs),
        #[command(subcommand)] Keys(keys::KeysCommand),
        #[command(subcommand)] Chain(chain::ChainCommand),
        #[command(subcommand)] Audit(audit::AuditCommand),
        #[command(subcommand)] Compliance(compliance::ComplianceCommand),
    }
    "Other" {
        Version(version::VersionArgs),
        Completion(completion::CompletionArgs),
        Man(completion::ManArgs),
    }
}

impl Command {
    /// Returns the flags of the member that the command runs, installs or shows.
    pub(crate) fn node_flags(&self) -> Option<&NodeFlags> {
        match self {
            Self::Up(args) => Some(&args.node),
            Self::Join(args) => Some(&args.node),
            Self::Install(args) => Some(&args.node),
            Self::Config(ConfigCommand::Show { up, .. }) => Some(&up.node),
            _ => None,
        }
    }

    /// Returns the logging flags, if the command has them.
    pub(crate) fn log_flags(&self) -> Option<&LogFlags> {
        match self {
            Self::Dev(DevLine {
                args, command: None, ..
            })
            | Self::Dev(DevLine {
                command: Some(DevCommand::Create { args, .. }),
                ..
            }) => Some(&args.log),
            _ => self.node_flags().map(|node| &node.log),
        }
    }

    /// Returns whether the command reads the chain from `--bundle`, and so contacts no member.
    pub(crate) fn reads_bundle(&self) -> bool {
        let Self::Chain(command) = self else { return false };
        let flag = match command {
            ChainCommand::Log(args) => &args.bundle,
            ChainCommand::Show(args) => &args.bundle,
            ChainCommand::Verify(args) => &args.bundle,
            ChainCommand::Export(_) => return false,
        };
        flag.bundle.is_some()
    }
}

/// Runs the command. An error that has no hint of its own gets one that fits the command.
pub fn execute(mut cli: Cli) -> Result<(), CommandError> {
    let Profile {
        scope, hint: fallback, ..
    } = cli.command.profile();
    let help = format!("see `{} --help`", cli.invoked());
    if matches!(
        cli.command,
        Command::Up(_) | Command::Join(_) | Command::Install(_) | Command::Config(_)
    ) {
        for warning in std::env::vars_os().filter_map(|(name, _)| crate::cli::k3s::variable_warning(name.to_str()?)) {
            note(&format!("warning: {warning}"));
        }
    }
    let logs_json = cli
        .command
        .log_flags()
        .is_some_and(|flags| flags.log == LogFormat::Json);
    for warning in crate::cli::ignored::warnings(&cli) {
        note(&match logs_json {
            true => json!({"timestamp": rfc3339(now_ms()), "level": "WARN", "message": warning}).to_string(),
            false => format!("warning: {warning}"),
        });
    }
    let mut missing_sudo = None;
    // The tests of an operator have nothing to do with a member on the same machine.
    if !matches!(cli.command, Command::Envtest(_)) {
        dev::redirect(&mut cli)?;
        missing_sudo = missing_sudo::MissingSudo::check(&cli);
    }
    let result = target::of(&cli).and_then(|target| {
        cli.command.run(&Invocation {
            common: cli.common,
            target,
            flags: cli.effective,
        })
    });
    let result = result.map_err(stream::explain).map_err(|error| match fallback {
        Some(hint) if error.kind != FailureKind::Usage => error.or_hint(hint),
        _ => error.or_hint(help),
    });
    let result = match missing_sudo {
        Some(missing_sudo) => result.map_err(|error| missing_sudo.explain(error)),
        None => result,
    };
    result.map_err(|mut error| {
        // A tenant has neither a member nor sudo, and `$KUBECONFIG` alone does not select a cluster.
        if error.lacks_member && scope == Scope::Cluster {
            error.hint += "; to use the cluster's API instead, pass --kubeconfig FILE";
        }
        error
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &[&str]) -> Result<(), CommandError> {
        let mut arguments = vec![std::ffi::OsString::from("engenho")];
        arguments.extend(line.iter().map(std::ffi::OsString::from));
        execute(crate::cli::parse(&arguments).unwrap())
    }

    #[test]
    fn client_commands_report_that_no_member_is_running() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_str().unwrap();
        for line in [
            &["status"][..],
            &["ticket"],
            &["explain", "pod", "a"],
            &["formation", "get"],
            &["formation", "set", "--voters", "3"],
            &["promote", "n1"],
            &["demote", "n1"],
            &["drain", "n1"],
            &["release", "n1"],
            &["leave"],
            &["expel", "n1"],
            &["chain", "log"],
            &["chain", "show", "1"],
            &["chain", "verify"],
            &["chain", "export", "--out", "/nonexistent/x"],
            &["kubeconfig"],
            &["image", "list"],
            &["image", "pull", "a"],
            &["recover", "--yes"],
            &["import", "--from", "/nonexistent/x"],
            &["import", "finish"],
            &["export", "--out", "/nonexistent/x"],
        ] {
            let error = run(&[line, &["--data-dir", path]].concat()).unwrap_err();
            assert_eq!(
                error.message,
                format!("no engenho runs with the data directory {path}"),
                "{line:?}"
            );
            assert_eq!(error.exit_code(), 1);
        }
    }

    #[test]
    fn missing_member_suggests_a_kubeconfig_if_the_command_takes_one() {
        let dir = tempfile::tempdir().unwrap();
        let hint = |line: &[&str]| {
            let line = [line, &["--data-dir", dir.path().to_str().unwrap()]].concat();
            run(&line).unwrap_err().hint
        };
        assert!(hint(&["status"]).contains("--kubeconfig"));
        assert!(!hint(&["recover", "--yes"]).contains("--kubeconfig"));
    }

    #[test]
    fn invalid_arguments_exit_with_code_2() {
        for line in [
            &["join", "hello"][..],
            &["formation", "set"],
            &["import", "--dry-run", "finish"],
            &["kubeconfig", "--server", "http://insecure"],
            &["up", "--log-level", "engenho=loud"],
        ] {
            assert_eq!(run(line).unwrap_err().exit_code(), 2, "{line:?}");
        }
    }
}

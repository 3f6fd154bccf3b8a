//! `engenho dev`, and the choice of a development cluster by other commands.

use std::path::Path;

use async_trait::async_trait;
use clap::Args;
use engenho_admin::Client;
use engenho_admin::api::FullStatus;
use engenho_dev::Binary;
use engenho_dev::discovery::Invoked;
use engenho_dev::flags::{DevArgs, DevCommand, member_flags, with_member_flags};
use engenho_settings::flags::UpArgs;

use super::{Command, Invocation, Profile, Run, Scope, block_on, now_ms};
use crate::cli::{Cli, ConfigKey, EffectiveConfig, Output};
use crate::output::{CommandError, clean, status_table, table};

/// Run a disposable multi-member cluster on this machine, for development
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho dev\n  \
    sudo engenho dev --demo\n  \
    engenho dev --nodes 5 --base-port 26443\n  \
    engenho dev --dir ./cluster\n  \
    sudo engenho dev create ci\n\n\
    Without a subcommand, the cluster runs in the foreground. Ctrl-C stops all members and removes their pods, network\n\
    and temporary data. `create` starts a named cluster in the background. Running pods requires root.")]
// `mut_arg` lists --disable last, beside the member flags.
#[command(args_conflicts_with_subcommands = true, mut_arg("disable", |arg| arg), args = member_flags(&up()))]
#[command(mut_subcommands = |subcommand| with_member_flags(subcommand, &up()))]
pub struct DevLine {
    #[command(flatten)]
    pub args: DevArgs,
    /// Run a small application and the console, count requests, and kill the leader on the key k or SIGUSR1
    #[arg(long)]
    pub demo: bool,
    #[command(subcommand)]
    pub command: Option<DevCommand>,
}

impl Run for DevLine {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Host).hint("run again with --logs to see the members' logs")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(Box::pin(engenho_dev::dev(
            &self.args,
            self.demo,
            self.command.as_ref(),
            &cx.common,
            &cx.flags,
            &ThisBinary,
        )))
    }
}

fn up() -> clap::Command {
    UpArgs::augment_args(clap::Command::new("up"))
}

/// Points a command at the development cluster that it names or finds.
pub(super) fn redirect(cli: &mut Cli) -> Result<(), CommandError> {
    let command = &cli.command;
    // These take `--dev` as the name of their cluster.
    if matches!(command, Command::Dev(DevLine { command: Some(_), .. })) {
        return Ok(());
    }
    let profile = command.profile();
    engenho_dev::discovery::redirect(Invoked {
        common: &mut cli.common,
        flags: &mut cli.effective,
        scope: profile.scope,
        may_redirect: profile.reaches_dev,
        starts_member: matches!(command, Command::Up(_) | Command::Join(_) | Command::Install(_)),
        reads_bundle: command.reads_bundle(),
        uses_default_kubeconfig: matches!(command, Command::Ui(_)),
    })
}

pub(crate) struct ThisBinary;

#[async_trait(?Send)]
impl Binary for ThisBinary {
    fn keys(&self) -> &[ConfigKey] {
        engenho_settings::keys::all()
    }

    async fn check_flags(&self, data_dir: &Path, flags: &EffectiveConfig) -> Result<(), CommandError> {
        engenho_settings::check_flags(data_dir, flags).await.map(drop)
    }

    async fn leave(&self, data_dir: &Path, force: bool, output: Output) -> Result<(), CommandError> {
        let client = Client::connect(data_dir).await?;
        if let Some(lost) = super::role::drain_and_leave(&client, force, output).await? {
            engenho_cli::output::note(&format!("warning: {}", clean(&lost)));
        }
        Ok(())
    }

    fn summary(&self, status: &FullStatus) -> String {
        summary(status)
    }

    fn changes(&self, before: &FullStatus, after: &FullStatus) -> Vec<String> {
        crate::output::changes(before, after)
    }
}

/// Returns the members and the cluster's problems, in few lines and columns.
fn summary(status: &FullStatus) -> String {
    let cluster = &status.cluster;
    let mut members = Vec::from_iter(&cluster.members);
    members.sort_by_key(|member| (member.name.len(), &member.name));
    let rows = members.into_iter().map(|member| {
        let leader = if cluster.leader == Some(member.id) {
            " (leader)"
        } else {
            ""
        };
        let ready = if member.api_ready { "yes" } else { "no" };
        vec![
            member.name.clone(),
            format!("{}{leader}", member.role),
            member.state.clone(),
            ready.to_owned(),
        ]
    });
    let members = table(&["NAME", "ROLE", "STATE", "API READY"], rows.collect());
    let full = status_table(status, None, &[], false, now_ms());
    let titled = |title: &'static str| full.lines().filter(move |line| line.starts_with(title));
    Vec::from_iter(
        titled("Problem")
            .chain(titled("Alarm"))
            .chain(members.lines())
            .chain(titled("Warning")),
    )
    .join("\n")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use engenho_cli::setting::Setting;
    use engenho_dev::Settings;

    use super::*;

    fn settings(line: &str, file: &str) -> Result<Settings, CommandError> {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, file).unwrap();
        let line = format!("engenho {line} --config {}", config.path().display());
        let cli = crate::cli::parse(&Vec::from_iter(line.split(' ').map(Into::into))).unwrap();
        match &cli.command {
            Command::Dev(DevLine {
                args, command: None, ..
            }) => Settings::new(args, &cli.effective, ThisBinary.keys(), false),
            Command::Dev(DevLine {
                command: Some(DevCommand::Create { args, .. }),
                ..
            }) => Settings::new(args, &cli.effective, ThisBinary.keys(), true),
            _ => panic!("{line}"),
        }
    }

    #[test]
    fn flags_and_keys_become_the_members_flags() {
        let file = "registries = 'r.yaml'\nlease-reads = true\ndirect-routes = false\nzone = 'file'";
        let registries = format!("--registries={}", std::path::absolute("r.yaml").unwrap().display());
        for (command, nodes) in [("dev", 3), ("dev create", 1)] {
            let settings = settings(&format!("{command} --zone z --disable helm,dns --lb-pool auto"), file).unwrap();
            let expected = "--disable=helm --disable=dns --lease-reads --log=text --log-level=info";
            assert_eq!(
                settings.arguments().join(" "),
                format!("{expected} {registries} --zone=z")
            );
            assert!(settings.nodes == nodes && settings.has("lb-pool", "auto"));
        }
    }

    #[test]
    fn unusable_settings_are_refused_by_name() {
        let refusal = |line, file| settings(line, file).unwrap_err().message;
        assert!(refusal("dev --mesh 127.0.0.1:1", "").starts_with("--mesh does not apply"));
        assert!(refusal("dev create", "name = 'a'").starts_with("`name` in "));
        let arguments = settings("dev", "name = 'a'").unwrap().arguments();
        assert!(!arguments.concat().contains("--name"));
    }

    #[test]
    fn every_setting_of_up_is_taken_or_refused() {
        let root = crate::cli::command();
        let dev = root.find_subcommand("dev").unwrap();
        for key in crate::cli::member_keys().iter().filter(|key| key.name != "data-dir") {
            let is_refused = Setting::find(&key.name).is_some_and(|row| row.dev_advice.is_some());
            for command in [dev, dev.find_subcommand("create").unwrap()] {
                let mut shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
                let is_taken = shown.any(|arg| arg.get_long() == Some(key.name.as_str()));
                assert!(is_refused != is_taken, "{}", key.name);
            }
        }
    }

    #[test]
    fn stopped_member_and_destructive_commands_are_not_redirected() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("n1")).unwrap();
        let _member = UnixListener::bind(dir.path().join("n1/engenho.sock")).unwrap();
        let target = |command: &str| {
            let mut cli =
                crate::cli::parse(&["engenho".into(), command.into(), "--data-dir".into(), dir.path().into()]).unwrap();
            redirect(&mut cli).unwrap();
            cli.common.data_dir
        };
        assert_eq!(target("status"), dir.path().join("n1"));
        for command in ["up", "reset", "leave", "recover", "uninstall"] {
            assert_eq!(target(command), dir.path(), "{command}");
        }
        std::fs::write(dir.path().join("member.key"), "").unwrap();
        assert_eq!(target("status"), dir.path());
    }

    #[test]
    fn summary_starts_with_a_lost_quorum() {
        let mut status = crate::output::example_status();
        status.cluster.quorum = false;
        assert!(summary(&status).lines().next().unwrap().contains("no quorum"));
    }
}

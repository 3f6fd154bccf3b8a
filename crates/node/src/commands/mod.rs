//! Dispatch of the parsed command line, and helpers that the commands share.

mod access;
mod audit;
mod binary;
mod caixa;
mod chain;
mod chain_evidence;
mod cluster_settings;
mod compliance;
mod config;
mod data_dir;
pub(crate) mod dev;
mod doctor;
mod expel;
mod explain;
mod formation;
mod forward;
mod hints;
mod image;
mod image_stream;
mod import;
mod import_gateway;
mod imported_images;
pub(crate) mod install;
mod join_secret;
mod key_exposure;
mod keys;
mod kubeconfig;
mod kubeconfig_file;
mod member;
mod missing_sudo;
mod ready;
mod recover;
mod release_keys;
mod reset;
mod role;
mod snapshot;
mod status;
mod stream;
mod sudo;
mod support_bundle;
pub(crate) mod target;
mod ticket;
mod ui;
mod upgrade;
mod upgrade_kubernetes;
mod volume;
mod volume_backup;
mod volume_check;
mod volume_claims;
mod volume_images;
mod volume_move;
mod volume_replicas;
mod volume_usage;

use std::future::Future;
use std::io::{BufRead, IsTerminal, Write};

use foundation::clock::now_ms;
use foundation::failure::FailureKind;
use serde_json::{Value, json};

use crate::cli::{Cli, Command, LogFormat, Origin, Output, VersionArgs, command};
use crate::output::{CommandError, print, rfc3339};

/// Runs the command. An error that has no hint of its own gets one that fits the command.
pub fn execute(mut cli: Cli) -> Result<(), CommandError> {
    let fallback = hints::fallback(&cli.command);
    let help = format!("see `{} --help`", cli.invoked());
    if matches!(
        cli.command,
        Command::Up(_) | Command::Join(_) | Command::Install(_) | Command::Config { .. }
    ) {
        for warning in std::env::vars_os().filter_map(|(name, _)| crate::cli::k3s::variable_warning(name.to_str()?)) {
            snapshot::note(&format!("warning: {warning}"));
        }
    }
    let logs_json = cli
        .command
        .log_flags()
        .is_some_and(|flags| flags.log == LogFormat::Json);
    for warning in crate::cli::ignored::warnings(&cli) {
        snapshot::note(&match logs_json {
            true => json!({"timestamp": rfc3339(now_ms()), "level": "WARN", "message": warning}).to_string(),
            false => format!("warning: {warning}"),
        });
    }
    let mut missing_sudo = None;
    // The tests of an operator have nothing to do with a member on the same machine.
    if !matches!(cli.command, Command::Envtest(_)) {
        dev::discovery::redirect(&mut cli)?;
        missing_sudo = missing_sudo::MissingSudo::check(&cli);
    }
    let result = dispatch(cli).map_err(stream::explain).map_err(|error| match fallback {
        Some(hint) if error.kind != FailureKind::Usage => error.or_hint(hint),
        _ => error.or_hint(help),
    });
    match missing_sudo {
        Some(missing_sudo) => result.map_err(|error| missing_sudo.explain(error)),
        None => result,
    }
}

fn dispatch(cli: Cli) -> Result<(), CommandError> {
    let (data_dir, target) = (cli.common.data_dir.as_path(), &target::of(&cli)?);
    match cli.command {
        Command::Up(args) => member::up(args, data_dir, cli.effective),
        Command::Join(args) => member::join(args, data_dir, cli.effective),
        Command::Install(args) => install::install(args, &cli.effective),
        Command::Uninstall(args) => install::uninstall(&args, &cli.effective),
        Command::Config { command } => config::config(command, &cli.effective, data_dir, target),
        Command::SupportBundle(args) => block_on(support_bundle::write(&args.out, data_dir, &cli.effective)),
        Command::Man { dir } => clap_mangen::generate_to(command(), &dir).map_err(|error| {
            CommandError::failed(
                format!("failed to write to {}: {error}", dir.display()),
                "pass an existing, writable directory",
            )
        }),
        Command::Ticket(args) => block_on(ticket::ticket(args, target)),
        Command::Status(args) if args.ready => block_on(ready::ready(&args, target)),
        Command::Status(args) => block_on(status::status(args, target)),
        Command::Explain { command } => block_on(explain::explain(command, target)),
        Command::Binary { command } => block_on(binary::binary(command, target)),
        Command::Image { command } => block_on(image::image(command, target)),
        Command::Volume { command } => volume::volume(command, data_dir, target),
        Command::Formation { command } => block_on(formation::formation(command, target)),
        Command::Promote(args) => block_on(role::promote(args, target)),
        Command::Demote(args) => block_on(role::demote(args, target)),
        Command::Drain { args, force } => block_on(role::drain(args, force, target)),
        Command::Release(args) => block_on(role::release(args, target)),
        Command::Class(args) => block_on(access::class(args, target)),
        Command::Keys { command } => block_on(keys::keys(command, target)),
        Command::Rotate(args) => block_on(keys::rotate(args, target)),
        Command::Leave(args) => block_on(role::leave(args, target)),
        Command::Expel(args) => block_on(expel::expel(args, target)),
        Command::Audit { command } => audit::audit(command),
        Command::Chain { command } => block_on(chain::chain(command, target)),
        Command::Kubeconfig(args) => block_on(kubeconfig::kubeconfig(args, target)),
        Command::Forward => block_on(forward::forward(target)),
        Command::Ui(args) => block_on(ui::ui(
            args,
            target,
            cli.effective.origin("data-dir") == Origin::Default,
        )),
        Command::Compliance { command } => block_on(compliance::compliance(command, target)),
        Command::Caixa { command } => caixa::caixa(command),
        Command::Recover(args) => block_on(recover::recover(args, data_dir)),
        Command::Snapshot { command } => block_on(snapshot::snapshot(command, &cli.effective, data_dir)),
        Command::Import(args) => block_on(import::import(args, data_dir, target)),
        Command::Export(args) => block_on(import::export(args, target)),
        Command::Upgrade(args) => block_on(upgrade::upgrade(args, target)),
        Command::Doctor(args) => doctor::doctor(&args, data_dir, &cli.effective),
        Command::Reset(args) => reset::reset(&args, data_dir),
        Command::Dev { args, demo, command } => {
            let running = dev::dev(&args, demo, command.as_ref(), &cli.common, &cli.effective);
            block_on(Box::pin(running))
        }
        Command::Completion(args) => print(&completion(args.shell())),
        Command::Version(args) => version(&args),
        Command::JoinSecret { command } => join_secret::run(&command, target),
        Command::Envtest(args) => crate::envtest::assets::run(&args),
    }
}

fn completion(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "engenho", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

fn version(args: &VersionArgs) -> Result<(), CommandError> {
    let release = engenho_upgrade::Release::own(crate::run::COMMIT);
    match args.output.output {
        Output::Json => {
            let mut version = json!(release);
            version["runtimeHandlers"] = engenho_runtime::guest::handlers().collect();
            let served = engenho_features::KubernetesVersion::SERVED.iter();
            version["kubernetesVersions"] = served.map(ToString::to_string).collect();
            print_json(&version)
        }
        _ => print(&format!(
            "engenho {} (Kubernetes {}), commit {:.7}, format {}, serves Kubernetes {}",
            release.version,
            release.kubernetes,
            release.commit,
            release.format_levels,
            engenho_member::settings::served_versions()
        )),
    }
}

/// Prompts on the terminal before an irreversible action.
fn confirm(what: &str, question: &str, hint: &str) -> Result<(), CommandError> {
    if !std::io::stdin().is_terminal() {
        return Err(CommandError::usage(
            format!("{what} requires confirmation, but standard input is not a terminal"),
            "run the command from a terminal, or pass --yes",
        ));
    }
    let mut err = std::io::stderr();
    let _ = write!(err, "{} Type `yes` to continue: ", crate::output::escape(question));
    let _ = err.flush();
    let mut answer = String::new();
    let read = std::io::stdin().lock().read_line(&mut answer);
    match read.is_ok() && answer.trim() == "yes" {
        true => Ok(()),
        false => Err(CommandError::failed("not confirmed; nothing was changed", hint)),
    }
}

/// Runs a client command on a single-threaded runtime, which is enough because the command only waits for I/O.
fn block_on(command: impl Future<Output = Result<(), CommandError>>) -> Result<(), CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        CommandError::failed(
            format!("failed to start the async runtime: {error}"),
            "check the open file limit (`ulimit -n`) and available memory",
        )
    })?;
    runtime.block_on(command)
}

fn print_json(value: &Value) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(value).map_err(|error| unencodable(&error))?;
    print(&text)
}

fn unencodable(error: &serde_json::Error) -> CommandError {
    CommandError::failed(
        format!("failed to encode the output as JSON: {error}"),
        "run the command without -o json",
    )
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

    #[test]
    fn completion_scripts_list_the_commands() {
        use clap_complete::Shell;
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            assert!(completion(shell).contains("formation"), "{shell}");
        }
    }
}

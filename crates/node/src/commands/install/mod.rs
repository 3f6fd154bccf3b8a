//! `engenho install`: sets up a member as a service, starts it, and waits until it is ready.

mod files;
mod service;
mod settings;
mod stop_timeout;
mod uninstall;
mod uninstall_source;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_admin::api::FullStatus;
use engenho_admin::{Client, is_answered};
use engenho_host::identity;
use revoada_core::ticket::Ticket;

use self::files::{BINARY, DATA_DIR, ENVIRONMENT, PACKAGED_BINARY, Root, SAVED_CONFIG, TICKET};
use self::settings::Configuration;
pub use self::uninstall::uninstall;
pub use self::uninstall_source::uninstall_source;
use super::{block_on, config, member};
use crate::cli::{CONFIG_FILE, EffectiveConfig, Init, InstallArgs};
use crate::output::{CommandError, clean, print};

/// Default data directory of a member that runs as root.
pub(super) const SYSTEM_DATA_DIR: &str = DATA_DIR;
const READY_DEADLINE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);

/// Runs the command. All input is validated before anything is changed.
pub fn install(args: InstallArgs, given: &EffectiveConfig) -> Result<(), CommandError> {
    let root = as_root(args.root)?;
    let init = args.init.or_else(|| Init::detect(&root)).ok_or_else(|| {
        CommandError::failed(
            "found neither systemd nor OpenRC",
            "pass --init, or run `engenho up` under your own supervisor",
        )
    })?;
    let ticket = args.ticket.as_deref().map(member::ticket).transpose()?;
    let (mut configuration, data_dir) = configure(&root, given)?;
    let is_member = identity::has_been_member(&root.path(&data_dir));
    if let Some(ticket) = &ticket {
        check_ticket(ticket, &root.path(&data_dir), is_member)?;
        configuration.set("ticket-file", TICKET);
        for warning in
            crate::cli::ignored::admission_warnings(given, revoada_core::Class::of_flag(ticket.witness), None)
        {
            super::snapshot::note(&format!("warning: {warning}"));
        }
    } else if args.witness && !is_member && !configuration.has("ticket-file") {
        return Err(CommandError::usage(
            "a witness cannot create a cluster",
            "pass a ticket from `engenho ticket`",
        ));
    }
    if !is_member && data_dir != Path::new(DATA_DIR) && !configuration.has("standard-paths") {
        configuration.set("standard-paths", true);
    }
    let text = configuration.render();
    validate(&root, &text, given)?;
    let environment = root.read(ENVIRONMENT)?.unwrap_or_default();
    let environment = settings::environment(&environment, |name| std::env::var(name).ok().filter(|_| root.is_live()))?;
    let starts = root.is_live() && !args.no_start;
    if starts && is_answered(&data_dir) && !root.path(init.paths().0).exists() {
        let message = format!(
            "a member that was not started by the service is using {}",
            data_dir.display()
        );
        return Err(CommandError::failed(
            message,
            "stop that member first; its pods keep running",
        ));
    }

    // Directories created here must be world-readable.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let (binary, mut has_changed) = install_binary(&root)?;
    if let Some(ticket) = ticket.filter(|_| !is_member) {
        has_changed |= root.write(
            TICKET,
            ticket.encode().context("failed to encode the ticket")?.as_bytes(),
            0o600,
        )?;
    }
    if !environment.is_empty() {
        has_changed |= root.write(ENVIRONMENT, environment.as_bytes(), 0o600)?;
    }
    has_changed |= root.write(CONFIG_FILE, text.as_bytes(), 0o600)?;
    root.remove(data_dir.join(SAVED_CONFIG))?;
    has_changed |= init.enable(&root, binary, &data_dir)?;
    print(&format!("installed {binary}, {CONFIG_FILE} and {}", init.paths().0))?;
    if let Some(warning) = stop_timeout::warning(init, &root, &configuration) {
        print(&warning)?;
    }
    if !starts {
        return print("the member starts at the next boot");
    }
    if has_changed || !is_answered(&data_dir) {
        init.stop()?;
    }
    init.start()?;
    block_on(until_ready(init, &data_dir))?;
    root.remove(TICKET)?;
    print(&next_steps(init, &data_dir))
}

/// Returns the root of the installation, if this user may change it.
fn as_root(dir: Option<PathBuf>) -> Result<Root, CommandError> {
    match dir.is_some() || rustix::process::geteuid().is_root() {
        true => Ok(Root::new(dir)),
        false => Err(CommandError::usage(
            "managing the engenho service requires root",
            "run the command with sudo",
        )),
    }
}

/// Returns the installed or saved configuration with the given settings merged in, and its data directory.
fn configure(root: &Root, given: &EffectiveConfig) -> Result<(Configuration, PathBuf), CommandError> {
    let data_dir = |configuration: &Configuration| PathBuf::from(configuration.text("data-dir").unwrap_or(DATA_DIR));
    let merged = |text: Option<&str>| {
        let mut configuration = Configuration::new(text).map_err(|error| {
            CommandError::usage(
                format!("{CONFIG_FILE} is not valid TOML: {error}"),
                "fix the file, or move it aside",
            )
        })?;
        configuration.merge(given)?;
        Ok::<_, CommandError>(configuration)
    };
    let installed = root.read(CONFIG_FILE)?;
    let dir = data_dir(&merged(installed.as_deref())?);
    if let Some(text) = &installed {
        let before = data_dir(&Configuration::new(Some(text))?);
        if before != dir && identity::has_been_member(&root.path(&before)) {
            let message = format!("the installed member has its data in {}", before.display());
            return Err(CommandError::usage(
                message,
                "remove --data-dir, or run `engenho uninstall` first",
            ));
        }
    }
    let text = installed.or(root.read(dir.join(SAVED_CONFIG))?);
    Ok((merged(text.as_deref())?, dir))
}

fn check_ticket(ticket: &Ticket, data_dir: &Path, is_member: bool) -> Result<(), CommandError> {
    let stored = revoada::MemberTrust::load(&revoada_log::OsDisk, &data_dir.join(revoada::MEMBER_FILE));
    match stored.ok().flatten().map(|(known, _)| known.chain().cluster()) {
        Some(cluster) if is_member && cluster != ticket.cluster => Err(CommandError::usage(
            format!(
                "{} belongs to cluster {}, but the ticket is for cluster {}",
                data_dir.display(),
                cluster.short(),
                ticket.cluster.short()
            ),
            "run `engenho leave` and `engenho uninstall --data` first",
        )),
        _ => Ok(()),
    }
}

fn validate(root: &Root, text: &str, given: &EffectiveConfig) -> Result<(), CommandError> {
    let mut file = tempfile::NamedTempFile::new().context("failed to create a temporary file")?;
    file.write_all(text.as_bytes())
        .context("failed to write a temporary file")?;
    // In a disk image, the files that the configuration refers to are not at their final paths.
    let checked = config::parse(file.path()).and_then(|cli| {
        for warning in crate::cli::ignored::install_warnings(given, &cli.effective) {
            super::snapshot::note(&format!("warning: {warning}"));
        }
        if root.is_live() { config::check(cli) } else { Ok(()) }
    });
    checked.map_err(|mut error| {
        error.message = error.message.replace(&*file.path().to_string_lossy(), CONFIG_FILE);
        error
    })
}

/// Returns the path of the service's binary, and whether it has changed.
fn install_binary(root: &Root) -> anyhow::Result<(&'static str, bool)> {
    let own = engenho_upgrade::installed_path().context("failed to find this binary")?;
    if root.is_live() && own == Path::new(PACKAGED_BINARY) {
        return Ok((PACKAGED_BINARY, false));
    }
    let content = std::fs::read("/proc/self/exe").context("failed to read this binary")?;
    Ok((BINARY, root.write(BINARY, &content, 0o755)?))
}

/// Returns the reason that the member is not ready, or `None` if it is.
fn not_ready_reason(status: &FullStatus) -> Option<String> {
    let me = status.cluster.members.iter().find(|member| member.is_self);
    match me.is_some_and(|me| me.api_ready || me.api.is_empty()) && status.cluster.quorum {
        true => status.pods_not_ready.clone(),
        false => Some("its API is not available yet".to_owned()),
    }
}

async fn until_ready(init: Init, data_dir: &Path) -> Result<(), CommandError> {
    print("waiting for the member to become ready")?;
    let (client, deadline) = (Client::new(data_dir), Instant::now() + READY_DEADLINE);
    let why = loop {
        let why = match client.status().await {
            Ok(status) => match not_ready_reason(&status) {
                Some(why) => why,
                None => {
                    return status
                        .warnings
                        .iter()
                        .try_for_each(|text| print(&format!("warning: {}", clean(text))));
                }
            },
            Err(_) if init.has_failed() => break "the process exited".to_owned(),
            Err(_) => "it has not finished starting or joining".to_owned(),
        };
        if Instant::now() > deadline {
            break why;
        }
        tokio::time::sleep(POLL).await;
    };
    for line in service::run(init.log_command()).unwrap_or_default().lines() {
        print(&format!("  {}", clean(line)))?;
    }
    Err(CommandError::failed(
        format!("the member is not ready: {why}"),
        "the service keeps retrying; see its log above, check the host with `engenho doctor`, then run `engenho install` again",
    ))
}

fn next_steps(init: Init, data_dir: &Path) -> String {
    let kubeconfig = data_dir.join("admin.kubeconfig");
    // Nodes and witnesses have no kubeconfig, and issue no tickets.
    let is_control = kubeconfig.exists();
    let kubectl = format!("sudo kubectl --kubeconfig {} get nodes", kubeconfig.display());
    let join = "sudo engenho ticket, then there: sudo engenho install TICKET".to_owned();
    let steps = [
        is_control.then_some(("Use kubectl", kubectl)),
        is_control.then(|| {
            (
                "Or without sudo",
                "sudo engenho kubeconfig --merge, then: kubectl get nodes".to_owned(),
            )
        }),
        Some(("See the cluster", "sudo engenho status".to_owned())),
        is_control.then_some(("Add a machine", join)),
        Some(("Read the log", format!("sudo {}", init.log_command()))),
    ];
    let lines: Vec<String> = steps
        .iter()
        .flatten()
        .map(|(what, how)| format!("  {what:<16} {how}"))
        .collect();
    format!("ready\n\n{}", lines.join("\n"))
}

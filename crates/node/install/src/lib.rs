//! `engenho install`: sets up a member as a service, starts it, and waits until it is ready. The crate also has
//! `uninstall`, and the removal of a data directory.
//!
//! The command first lists its [`changes`] without making any, so that a refusal and a dry run leave the host as it is.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod changes;
mod data_check;
pub mod data_dir;
mod files;
pub mod imported_images;
pub mod install_guard;
pub mod join_wait;
mod ordering;
mod readiness;
mod report;
mod running;
mod secret;
mod service;
mod settings;
mod stop_timeout;
mod turn;
mod uninstall;
mod uninstall_source;
pub mod volume_images;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use clap::{Args, ValueEnum};
use engenho_admin::{Client, ClientError};
use engenho_cli::effective::{ConfigKey, EffectiveConfig};
use engenho_cli::global::CONFIG_FILE;
use engenho_cli::join_secret::{self, JoinSecretFlags};
use engenho_cli::output::{CommandError, Output, OutputFlag};
use engenho_cli::setting::SettingClass;
use engenho_cli::values::Seconds;
use engenho_host::identity;
use revoada_core::Class;
use revoada_core::ticket::Ticket;

use self::changes::{Action, Changes, Kind};
use self::files::{BINARY, DATA_DIR, JOIN_SECRET, PACKAGED_BINARY, Root, TICKET};
use self::readiness::{Outcome, State, Waiter};
use self::report::Report;
use self::running::Service;
use self::settings::Configuration;
use crate::install_guard::SavedFile;

pub use self::ordering::order_own_service;
pub use self::uninstall::uninstall;
pub use self::uninstall_source::uninstall_source;

const NEW_POOL: &str = "when the cluster takes this --lb-pool, LoadBalancer Services, Gateways and Ingresses lose every \
    address outside it, also those of the nodes: point DNS records and port forwards at the addresses in \
    `kubectl get service,gateway,ingress -A`";

/// The binary's knowledge of a member's settings.
#[async_trait(?Send)]
pub trait MemberSettings {
    /// Returns the keys of the configuration file.
    fn keys(&self) -> &[ConfigKey];

    /// Parses a configuration file as the service will, and warns about the `given` flags that have no effect with it.
    /// `checks_files` also validates the files that it names.
    fn parse(
        &self,
        file: &Path,
        given: &EffectiveConfig,
        checks_files: bool,
    ) -> Result<(EffectiveConfig, JoinSecretFlags), CommandError>;

    /// Returns a warning for each given flag that a member of `class` does not use.
    fn unused_by(&self, class: Class, given: &EffectiveConfig) -> Vec<String>;

    /// Refuses the flags that differ from the cluster's settings. Returns a warning if those are unreadable.
    async fn check_flags(&self, data_dir: &Path, flags: &EffectiveConfig) -> Result<Option<String>, CommandError>;

    /// Asks for the member's turn to restart. Returns the reason that it has to wait.
    async fn take_turn(&self, client: &Client) -> Result<Option<String>, ClientError>;
}

/// An init system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Init {
    /// A systemd unit
    Systemd,
    /// An OpenRC script
    Openrc,
}

/// Flags of `install` for the service.
#[derive(Debug, Args)]
pub struct ServiceFlags {
    /// Ticket of the cluster to join, or `-` to read it from standard input [default: create a new cluster]
    #[arg(value_name = "TICKET", env = "ENGENHO_TICKET", hide_env_values = true)]
    pub ticket: Option<String>,
    /// Join as a witness, which votes but serves no API and runs no pods
    #[arg(long)]
    pub witness: bool,
    /// Install under this root directory, such as a mounted disk image, without starting the service
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// Enable the service, but do not start it
    #[arg(long)]
    pub no_start: bool,
    /// Init system [default: auto-detected]
    #[arg(long, value_enum)]
    pub init: Option<Init>,
}

/// Flags of `install` for scripts.
#[derive(Debug, Args)]
pub struct ScriptFlags {
    /// Run all checks and show the changes, without making any
    #[arg(long)]
    pub dry_run: bool,
    /// Wait this long for readiness, also while the cluster is unreachable, and exit with 3 if the member still waits
    /// for it [default: 3m, or until a join fails]
    #[arg(long, value_name = "DURATION")]
    pub wait: Option<Seconds>,
    /// Start the service, but do not wait until the member is ready
    #[arg(long, conflicts_with = "wait")]
    pub no_wait: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    // The Debian package's postrm uses this.
    /// Only check that this binary can open the member's data
    #[arg(long, value_name = "FILE", hide = true)]
    pub check_binary: Option<String>,
    // And its postinst this.
    /// Only wait for the member's turn to restart
    #[arg(long, hide = true, conflicts_with_all = ["check_binary", "dry_run", "no_wait"])]
    pub take_turn: bool,
}

/// Stop the service, remove its pods, and delete the installed files
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho uninstall               # keep the data, so that `engenho install` restores the member\n  \
    engenho uninstall --data --yes  # also delete the data\n\n\
    To remove the member from a cluster that has other members, run `engenho leave` first.")]
pub struct UninstallArgs {
    /// Also delete the data directory, except for volumes and mounted file systems
    #[arg(long)]
    pub data: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Uninstall from this root directory, as passed to `install --root`
    #[arg(long, value_name = "DIR")]
    pub root: Option<PathBuf>,
    /// With --data, continue even if the member has the last good copy of a volume
    #[arg(long)]
    pub force: bool,
}

/// An installation that has passed all checks.
struct Installation {
    root: Root,
    init: Init,
    /// Path of the service's binary.
    binary: &'static str,
    data_dir: PathBuf,
    /// The member joins a cluster, and does not create one.
    joins: bool,
    /// The settings of the installed configuration file.
    settings: EffectiveConfig,
    /// Fingerprint of the cluster's release key with which the binary was verified.
    signer: Option<String>,
    changes: Changes,
    /// `None` in a disk image.
    service: Option<Service>,
    /// The start or restart that the service needs.
    action: Option<Action>,
    /// The restart must not coincide with that of another voter.
    needs_turn: bool,
    warnings: Vec<String>,
}

/// Runs `engenho install`. `secret_file` is its `--join-secret-file`.
pub async fn install(
    args: &ServiceFlags,
    script: &ScriptFlags,
    secret_file: Option<&Path>,
    given: &EffectiveConfig,
    member: &dyn MemberSettings,
) -> Result<(), CommandError> {
    let root = as_root(args.root.clone())?;
    if let Some(binary) = &script.check_binary {
        let data_dir = uninstall::data_dir(root.read(CONFIG_FILE)?.as_deref(), given)?;
        return data_check::check_other(Path::new(binary), &root.path(data_dir)).await;
    }
    let wait = script.wait.map(|Seconds(seconds)| Duration::from_secs(seconds));
    if script.take_turn {
        let data_dir = uninstall::data_dir(root.read(CONFIG_FILE)?.as_deref(), given)?;
        return turn::take_for_package(&root.path(data_dir), wait, member).await;
    }
    let starts = root.is_live() && !args.no_start;
    let mut installation = prepare(root, args, secret_file, given, member).await?;
    let report = Report::new(script.output.output == Output::Json, script.dry_run);
    if !script.dry_run {
        if installation.needs_turn {
            let warning = turn::take(&installation.data_dir, wait, member).await?;
            installation.warnings.extend(warning);
        }
        installation.apply()?;
    }
    report.changes(&installation)?;
    let outcome = if script.dry_run {
        Outcome::unchecked(State::DryRun)
    } else if !starts {
        Outcome::unchecked(State::Installed)
    } else if script.no_wait {
        Outcome::unchecked(State::Started)
    } else {
        report.line("waiting for the member to become ready")?;
        installation.wait(wait).await?
    };
    report.outcome(&installation, &outcome)?;
    if outcome.state == State::Ready {
        // Only a member that has joined knows the cluster's settings.
        member
            .check_flags(&installation.data_dir, &installation.settings)
            .await?;
    }
    outcome.into_result(wait.is_some())
}

/// Validates all input, and lists the changes. It changes nothing.
async fn prepare(
    root: Root,
    args: &ServiceFlags,
    secret_file: Option<&Path>,
    given: &EffectiveConfig,
    member: &dyn MemberSettings,
) -> Result<Installation, CommandError> {
    let init = args.init.or_else(|| Init::detect(&root)).ok_or_else(|| {
        CommandError::failed(
            "found neither systemd nor OpenRC",
            "pass --init, or run `engenho up` under your own supervisor",
        )
    })?;
    let ticket = args.ticket.as_deref().map(engenho_cli::ticket::ticket).transpose()?;
    let (mut configuration, data_dir) = configure(&root, given, member.keys())?;
    let stored = root.path(&data_dir);
    let is_member = identity::has_been_member(&stored);
    let mut warnings = Vec::new();
    let view = data_check::check_own(&stored, &mut warnings)?;
    let has_secret = secret::is_given(secret_file, is_member);
    if has_secret {
        configuration.set(join_secret::FILE_KEY, JOIN_SECRET);
    }
    let joins = ticket.is_some() || configuration.has("ticket-file") || configuration.has(join_secret::FILE_KEY);
    if let Some(ticket) = &ticket {
        check_ticket(ticket, &stored, is_member)?;
        configuration.set("ticket-file", TICKET);
        let class = Class::of_flag(ticket.witness);
        warnings.extend(member.unused_by(class, given));
    } else if args.witness && !is_member && !joins {
        return Err(CommandError::usage(
            "a witness cannot create a cluster",
            "pass a ticket from `engenho ticket`",
        ));
    }
    if !is_member && data_dir != Path::new(DATA_DIR) && !configuration.has("standard-paths") {
        configuration.set("standard-paths", true);
    }
    let (settings, secret_flags) = validate(&root, &configuration.render(), given, member)?;
    if let Some(view) = &view {
        data_check::check_settings(&stored, view, &settings)?;
        warnings.extend(
            member
                .check_flags(&stored, &comparable(&root, &settings, member.keys()))
                .await?,
        );
    }
    warnings.extend(stop_timeout::warning(init, &root, &configuration));

    let mut changes = Changes::default();
    let (binary, content) = own_binary(&root)?;
    let mut service = None;
    if root.is_live() {
        service = Some(Service::inspect(init, &data_dir, &content).await);
    }
    if binary == BINARY {
        changes.file(&root, Kind::Binary, BINARY, content, 0o755);
    }
    match ticket {
        _ if is_member => changes.remove(&root, Kind::Ticket, TICKET),
        Some(ticket) => {
            let text = ticket.encode().context("failed to encode the ticket")?;
            changes.file(&root, Kind::Ticket, TICKET, text.into_bytes(), 0o600);
        }
        None => {}
    }
    if has_secret {
        let secret = secret::store(&root, secret_file, secret_flags, &settings, &mut changes)?;
        if let Some((view, secret)) = view.as_ref().zip(secret) {
            warnings.extend(secret::check(view, &secret)?);
        }
    } else if !is_member && !configuration.has("ticket-file") && (root.is_live() || !joins) {
        // Peers without a secret, or a secret that the configuration file names.
        join_secret::load(&secret_flags, &settings)?;
    }
    changes.environment(&root)?;
    changes.configuration(&root, &configuration)?;
    let mut changed = changes.all().iter().flat_map(|change| &change.settings);
    if is_member && changed.any(|setting| setting.key == "lb-pool" && setting.after.is_some()) {
        warnings.push(NEW_POOL.to_owned());
    }
    // A member that runs maintains the guard by itself, and without a readable member file the level is unknown.
    let saved = SavedFile::read(&stored)?;
    let is_guard = match &view {
        Some(view) if args.no_start || !root.is_live() => install_guard::is_needed(view),
        _ => saved.is_guard,
    };
    if saved.configuration.is_some() || is_guard != saved.is_guard {
        changes.saved_file(&root, &data_dir, is_guard);
    }
    let ((definition, link), (text, mode)) = (init.paths(), init.definition(binary, &data_dir));
    let installed_unit = root.read(definition).ok().flatten();
    let is_new_binary = changes.writes(Kind::Binary)
        || service.as_ref().is_some_and(Service::has_other_binary)
        || !installed_unit.is_some_and(|unit| unit.contains(binary));
    let mut signer = None;
    if is_new_binary && view.is_some() {
        signer = data_check::check_signature(&stored)?;
    } else if view.is_some() && service.as_ref().is_some_and(Service::is_stopped) {
        warnings.extend(data_check::signature_warning(&stored));
    }
    if signer.is_some() && changes.writes(Kind::Binary) {
        changes.manifest(&root);
    }
    changes.file(&root, Kind::Unit, definition, text.into_bytes(), mode);
    for (path, text) in ordering::drop_ins(init) {
        if !root.path(&path).is_symlink() {
            changes.file(&root, Kind::Ordering, path, text.into_bytes(), 0o644);
        }
    }
    changes.link(&root, link, definition);

    let mut action = None;
    if let Some(service) = &service {
        warnings.extend(service.downgrade_warning());
        action = service.action(changes.need_restart());
        if !args.no_start {
            service.check(action, view.as_ref())?;
        } else if action.take() == Some(Action::Restart) {
            warnings.push("the running member is not restarted: run `engenho install` without --no-start".to_owned());
        }
    }
    let can_keep_quorum = view.as_ref().is_some_and(turn::can_keep_quorum);
    let is_answered = service.as_ref().is_some_and(Service::has_status);
    Ok(Installation {
        needs_turn: action == Some(Action::Restart) && can_keep_quorum && is_answered,
        joins,
        settings,
        signer,
        root,
        init,
        binary,
        data_dir,
        changes,
        service,
        action,
        warnings,
    })
}

impl Installation {
    /// Changes the files, and starts or restarts the service.
    fn apply(&self) -> anyhow::Result<()> {
        // Directories created here must be world-readable.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        if let Some(service) = self.service.as_ref().filter(|_| self.changes.need_restart()) {
            service.mark_outdated()?;
        }
        self.changes.apply(&self.root)?;
        let units = [Kind::Unit, Kind::Ordering, Kind::BootLink];
        if self.action.is_some() || units.into_iter().any(|kind| self.changes.has(kind)) {
            self.init.reread(&self.root)?;
        }
        match &self.service {
            Some(service) if self.action.is_some() => service.restart(),
            _ => Ok(()),
        }
    }

    /// Waits for the member, and removes its ticket once it has joined.
    async fn wait(&mut self, patience: Option<Duration>) -> anyhow::Result<Outcome> {
        let untouched = self.service.as_ref().filter(|_| self.action.is_none());
        let waiter = Waiter {
            init: self.init,
            data_dir: &self.data_dir,
            joins: self.joins,
            earlier: untouched.map(Service::state),
            patience,
        };
        let outcome = waiter.until_ready().await;
        if identity::has_been_member(&self.data_dir) && self.root.path(TICKET).exists() {
            self.changes.remove(&self.root, Kind::Ticket, TICKET);
            self.root.remove(TICKET)?;
        }
        Ok(outcome)
    }
}

/// Returns the settings that can be compared with the cluster's. The files of a disk image are not at their paths.
fn comparable(root: &Root, settings: &EffectiveConfig, keys: &[ConfigKey]) -> EffectiveConfig {
    let mut settings = settings.clone();
    let stored = keys.iter().filter(|key| key.class() == SettingClass::Cluster);
    for key in stored.filter(|key| key.is_path && !root.is_live()) {
        settings.reset(key);
    }
    settings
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
fn configure(
    root: &Root,
    given: &EffectiveConfig,
    keys: &[ConfigKey],
) -> Result<(Configuration, PathBuf), CommandError> {
    let data_dir = |configuration: &Configuration| PathBuf::from(configuration.text("data-dir").unwrap_or(DATA_DIR));
    let merged = |text: Option<&str>| {
        let mut configuration = Configuration::new(text).map_err(|error| {
            CommandError::usage(
                format!("{CONFIG_FILE} is not valid TOML: {error}"),
                "fix the file, or move it aside",
            )
        })?;
        configuration.merge(given, keys)?;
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
    let text = installed.or(SavedFile::read(&root.path(&dir))?.configuration);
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

/// Parses a configuration as the service will, and returns its settings.
fn validate(
    root: &Root,
    text: &str,
    given: &EffectiveConfig,
    member: &dyn MemberSettings,
) -> Result<(EffectiveConfig, JoinSecretFlags), CommandError> {
    let mut file = tempfile::NamedTempFile::new().context("failed to create a temporary file")?;
    file.write_all(text.as_bytes())
        .context("failed to write a temporary file")?;
    // In a disk image, the files that the configuration refers to are not at their final paths.
    let checked = member.parse(file.path(), given, root.is_live());
    checked.map_err(|mut error| {
        error.message = error.message.replace(&*file.path().to_string_lossy(), CONFIG_FILE);
        error
    })
}

/// Returns the path of the service's binary, and the content of this one.
fn own_binary(root: &Root) -> anyhow::Result<(&'static str, Vec<u8>)> {
    let own = engenho_upgrade::installed_path().context("failed to find this binary")?;
    let content = std::fs::read("/proc/self/exe").context("failed to read this binary")?;
    match root.is_live() && own == Path::new(PACKAGED_BINARY) {
        true => Ok((PACKAGED_BINARY, content)),
        false => Ok((BINARY, content)),
    }
}

//! Warnings for flags that have no effect on a command.
//!
//! They are not errors, because existing scripts must keep working. Only the command line counts: one environment
//! and one configuration file serve many commands.

#[cfg(test)]
mod tests;

use engenho_cli::setting::UsedBy;
use engenho_cli::setting_table::SETTINGS;
use revoada_core::Class;

use super::{Cli, EffectiveConfig, Origin};
use crate::commands::config::ConfigCommand;
use crate::commands::dev::DevLine;
use crate::commands::snapshot::SnapshotCommand;
use crate::commands::{Command, Run, Scope};

/// Returns a warning for each flag that the command does not use.
pub(crate) fn warnings(cli: &Cli) -> Vec<String> {
    let flags = &cli.effective;
    let mut audit = Audit::new(flags, flags);
    audit.global_flags(&cli.command);
    audit.own_flags(&cli.command);
    let mut warnings = audit.warnings();
    // `import` refuses --dry-run in front of a subcommand.
    for flag in flags.stray.iter().filter(|flag| *flag != "dry-run") {
        warnings.push(format!(
            "--{flag} has no effect in front of the subcommand of `{}`",
            cli.invoked()
        ));
    }
    if matches!(cli.command, Command::Dev(DevLine { command: None, .. })) {
        // These settings would configure `engenho up`, so a user expects them to reach the members.
        let unusable = engenho_dev::flags::unusable(flags).filter(|setting| setting.origin != Origin::Flag);
        warnings.extend(unusable.map(|setting| {
            format!(
                "the setting `{}` has no effect on the members of `engenho dev`",
                setting.key
            )
        }));
    }
    warnings
}

/// Returns the warnings for the flags of `install`, once they are `merged` into the installed configuration.
pub(crate) fn install_warnings(given: &EffectiveConfig, merged: &EffectiveConfig) -> Vec<String> {
    let mut audit = Audit::new(given, merged);
    audit.member_flags();
    audit.warnings()
}

/// Returns the warnings that the flags alone do not show. `class` comes from the ticket or the chain, and `no_pods` is the
/// reason that the runtime defaulted to `none`.
pub(crate) fn admission_warnings(flags: &EffectiveConfig, class: Class, no_pods: Option<&str>) -> Vec<String> {
    let mut audit = Audit::new(flags, flags);
    audit.member_flags();
    let reported = audit.ignored.len();
    match class {
        Class::Witness => audit.witness_flags("on a witness"),
        Class::Node => audit.ignore(true, UsedBy::Control, "on a member that joined with a --node ticket"),
        Class::Control => {}
    }
    if let Some(reason) = no_pods {
        audit.pod_flags(&format!("without pods: {reason}"));
    }
    audit.warnings().split_off(reported)
}

/// A selection of flags.
trait Flags {
    fn names(self) -> impl Iterator<Item = &'static str>;
}

/// Names that are separated by spaces.
impl Flags for &'static str {
    fn names(self) -> impl Iterator<Item = &'static str> {
        self.split(' ')
    }
}

/// The settings whose row has this value.
impl Flags for UsedBy {
    fn names(self) -> impl Iterator<Item = &'static str> {
        SETTINGS
            .iter()
            .filter(move |row| row.used_by == self)
            .map(|row| row.key)
    }
}

struct Audit<'a> {
    given: &'a EffectiveConfig,
    settings: &'a EffectiveConfig,
    /// Each ignored flag, with the circumstance.
    ignored: Vec<(&'static str, String)>,
}

impl<'a> Audit<'a> {
    fn new(given: &'a EffectiveConfig, settings: &'a EffectiveConfig) -> Self {
        Self {
            given,
            settings,
            ignored: Vec::new(),
        }
    }

    fn warnings(self) -> Vec<String> {
        self.ignored
            .iter()
            .map(|(flag, when)| format!("--{flag} has no effect {when}"))
            .collect()
    }

    fn is_given(&self, flag: &str) -> bool {
        self.given.origin(flag) == Origin::Flag
    }

    fn has(&self, key: &str) -> bool {
        self.settings.has(key)
    }

    fn is(&self, key: &str, value: &str) -> bool {
        self.settings.values(key).iter().any(|own| own == value)
    }

    fn is_s3(&self, key: &str) -> bool {
        self.settings.values(key).iter().any(|url| url.starts_with("s3://"))
    }

    /// Records those of the `flags` that were given, if `applies` is true.
    fn ignore(&mut self, applies: bool, flags: impl Flags, when: &str) {
        for flag in flags.names() {
            if applies && self.is_given(flag) && self.ignored.iter().all(|(known, _)| *known != flag) {
                self.ignored.push((flag, when.to_owned()));
            }
        }
    }

    fn ignore_without(&mut self, key: &str, flags: impl Flags) {
        self.ignore(!self.has(key), flags, &format!("without --{key}"));
    }

    fn ignore_with(&mut self, key: &str, value: &str, flags: impl Flags) {
        let when = format!("with --{key} {value}");
        self.ignore(self.is(key, value), flags, when.trim_end_matches(" true"));
    }

    fn global_flags(&mut self, command: &Command) {
        let name = self.given.command();
        let on = format!("on `engenho {name}`");
        self.ignore(command.reads_bundle(), "data-dir kubeconfig context", "with --bundle");
        match command.profile().scope {
            Scope::Cluster => {
                let is_remote = self.is_given("kubeconfig") || self.is_given("context");
                self.ignore(is_remote, "data-dir", "with --kubeconfig or --context");
            }
            Scope::Host => self.ignore(true, "kubeconfig context", &format!("{on}, which acts on this machine")),
            Scope::Kubeconfig => self.ignore(true, "data-dir", &on),
            Scope::Offline => self.ignore(true, "data-dir kubeconfig context", &on),
            Scope::Member | Scope::MemberAndCluster | Scope::Repository => {}
        }
        let has_no_settings = matches!(
            command,
            Command::Completion(_) | Command::Envtest(_) | Command::Man(_) | Command::Config(ConfigCommand::Schema)
        );
        self.ignore(has_no_settings, "config", &on);
        let lacks_wide = self.is("output", "wide") && !command.profile().has_wide;
        self.ignore(lacks_wide, "output", &format!("{on}, which has no wide format"));
    }

    fn own_flags(&mut self, command: &Command) {
        match command {
            Command::Up(_) | Command::Join(_) => self.member_flags(),
            Command::Dev(_) => {
                self.member_flags();
                self.ignore(self.is_given("dir"), "data-dir", "with --dir");
            }
            Command::Doctor(_) => self.ignore_with("runtime", "none", "cni pod-encryption"),
            Command::Config(ConfigCommand::Check { file }) => {
                self.ignore(file.is_some(), "config", "with a FILE argument")
            }
            Command::Install(args) => {
                self.ignore(args.service.no_start, "wait no-wait", "with --no-start");
                self.ignore(args.service.root.is_some(), "wait no-wait", "with --root");
            }
            Command::Uninstall(args) => self.ignore(!args.data, "force", "without --data"),
            Command::Snapshot(command) => self.snapshot_flags(command),
            Command::Volume(_) => {
                // Without the flag, `restore` uses the repository of the member's schedule, which may be in S3.
                let is_directory = self.has("repository") && !self.is_s3("repository");
                self.ignore(is_directory, UsedBy::S3, "without an s3:// repository");
                self.ignore(self.is("all", "true"), "yes", "with --all, which never replaces data");
            }
            Command::Import(_) => {
                self.ignore_with("dry-run", "true", "volumes-from ssh-command replace-record");
                self.ignore_with("no-probes", "true", "source-stopped");
                self.ignore_with("move", "true", "from from-context volumes-from ssh-command");
            }
            _ => {}
        }
    }

    fn snapshot_flags(&mut self, command: &SnapshotCommand) {
        match command {
            SnapshotCommand::List { .. } => {
                self.ignore_without("snapshot-s3", UsedBy::S3);
                self.ignore(self.has("snapshot-s3"), "snapshot-dir data-dir", "with --snapshot-s3");
                self.ignore(self.has("snapshot-dir"), "data-dir", "with --snapshot-dir");
            }
            SnapshotCommand::Save { file, .. }
            | SnapshotCommand::Inspect(file)
            | SnapshotCommand::Restore { file, .. } => {
                let is_local = !file.file.to_string_lossy().starts_with("s3://");
                self.ignore(
                    is_local,
                    UsedBy::S3,
                    "on a local file; name the snapshot as s3://BUCKET/KEY",
                );
            }
        }
    }

    fn pod_flags(&mut self, when: &str) {
        // A member without pods still writes recovery points.
        let has_points = self.has("backup");
        for flag in UsedBy::Pods.names() {
            self.ignore(!has_points || !flag.starts_with("volume-backup-"), flag, when);
        }
        self.ignore(!has_points, UsedBy::Schedule, when);
        self.ignore(!self.has("snapshot-s3") && !self.is_s3("backup"), UsedBy::S3, when);
    }

    fn witness_flags(&mut self, when: &str) {
        for flags in [
            UsedBy::Pods,
            UsedBy::Schedule,
            UsedBy::Control,
            UsedBy::Serving,
            UsedBy::S3,
        ] {
            self.ignore(true, flags, when);
        }
        self.ignore(!self.is("runtime", "none"), "runtime", when);
    }

    /// Keys that must match on all members count as used except on a witness, because the other members compare them.
    /// Those that depend on stored state are in `crate::run::fixed_settings`.
    fn member_flags(&mut self) {
        if self.is("witness", "true") {
            self.witness_flags("with --witness");
        }
        if self.is("runtime", "none") {
            self.pod_flags("with --runtime none");
        }
        self.ignore_with("fake-nodes", "0", "fake-ready-after-ms");
        self.ignore_with("disable", "gateway", "gateway-access-log");
        self.ignore_with("disable", "controllers", "gateway-access-log helm-job-image");
        self.ignore_with("disable", "helm", "helm-job-image");
        self.ignore_with("disable", "scheduler", "scheduler-config");
        self.ignore(
            self.has("cni") && !self.is("cni", "chained"),
            "pod-mtu direct-routes",
            "with --cni DIR",
        );
        self.ignore_without("image-credential-provider-config", "image-credential-provider-bin-dir");
        self.ignore_without(
            "authentication-token-webhook-config-file",
            "authentication-token-webhook-version",
        );
        self.ignore_without("otlp-endpoint", "otlp-sample-ratio");
        if !self.has("backup") {
            self.ignore_without("volume-backup-repository", "volume-backup-interval");
            self.ignore_without("volume-backup-repository", UsedBy::Schedule);
            for off in ["off", "0"] {
                self.ignore_with("volume-backup-interval", off, "volume-backup-repository");
                self.ignore_with("volume-backup-interval", off, UsedBy::Schedule);
            }
        }
        let uses_s3 = self.has("snapshot-s3") || self.is_s3("backup") || self.is_s3("volume-backup-repository");
        self.ignore(
            !uses_s3,
            UsedBy::S3,
            "without --snapshot-s3 or an s3:// --backup or --volume-backup-repository",
        );
        self.ignore(self.has("ticket-file"), "join-peers join-secret-file", "with a ticket");
        let joins = self.given.command() == "join" || self.has("ticket-file");
        self.ignore(
            joins,
            "pod-cidr service-cidr format-level",
            "on a member that joins, which uses the cluster's value",
        );
    }
}

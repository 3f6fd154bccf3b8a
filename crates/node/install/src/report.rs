//! The output of `install`, as text or JSON.

use std::path::Path;

use engenho_cli::global::CONFIG_FILE;
use engenho_cli::output::{CommandError, clean, note, print, print_json};
use engenho_host::VERSION;
use serde_json::json;

use super::changes::{Action, Kind};
use super::readiness::{Outcome, State};
use super::{Init, Installation, service};

const KUBECONFIG: &str = "admin.kubeconfig";

pub(super) struct Report {
    is_json: bool,
    is_dry_run: bool,
}

impl Report {
    pub(crate) fn new(is_json: bool, is_dry_run: bool) -> Self {
        Self { is_json, is_dry_run }
    }

    /// Prints a line of text, on standard error if the output is JSON.
    pub(crate) fn line(&self, text: &str) -> Result<(), CommandError> {
        if !self.is_json {
            return print(&clean(text));
        }
        note(&clean(text));
        Ok(())
    }

    /// Prints the warnings, and the changes that were or would be made.
    pub(crate) fn changes(&self, installation: &Installation) -> Result<(), CommandError> {
        for warning in &installation.warnings {
            note(&format!("warning: {}", clean(warning)));
        }
        if let Some(signer) = &installation.signer {
            self.line(&format!("the binary is signed by the release key {signer}"))?;
        }
        let (binary, unit) = (installation.binary, installation.init.paths().0);
        let files = format!("{binary}, {CONFIG_FILE} and {unit}");
        self.line(&match (has_changes(installation), self.is_dry_run) {
            (true, true) => "dry run: a real run would".to_owned(),
            (true, false) => format!("installed {files}"),
            (false, true) => "dry run: a real run would change nothing".to_owned(),
            (false, false) => format!("nothing changed: {files} are already installed"),
        })?;
        let mut has_listed_ordering = false;
        for change in installation.changes.all() {
            if change.kind == Kind::Ordering {
                if !std::mem::replace(&mut has_listed_ordering, true) {
                    let verb = self.verb(change.action);
                    self.line(&format!(
                        "  {verb} the drop-ins that order it after VPNs and network shares"
                    ))?;
                }
                continue;
            }
            self.line(&format!("  {} {}", self.verb(change.action), change.path.display()))?;
            for setting in &change.settings {
                let [before, after] =
                    [&setting.before, &setting.after].map(|value| value.as_deref().unwrap_or("(unset)"));
                self.line(&format!("    {}: {before} -> {after}", setting.key))?;
            }
        }
        match installation.action {
            Some(action) => self.line(&format!("  {} the service", self.verb(action))),
            None => Ok(()),
        }
    }

    fn verb(&self, action: Action) -> &'static str {
        let (planned, done) = match action {
            Action::Create => ("create", "created"),
            Action::Update => ("update", "updated"),
            Action::Chmod => ("correct the mode of", "corrected the mode of"),
            Action::Remove => ("remove", "removed"),
            Action::Start => ("start", "started"),
            Action::Restart => ("restart", "restarted"),
        };
        if self.is_dry_run { planned } else { done }
    }

    /// Prints the end of the output.
    pub(crate) fn outcome(&self, installation: &Installation, outcome: &Outcome) -> Result<(), CommandError> {
        for warning in &outcome.warnings {
            self.line(&format!("warning: {warning}"))?;
        }
        if matches!(outcome.state, State::NotReady | State::Failed) {
            let log = service::run(installation.init.log_command()).unwrap_or_default();
            log.lines().try_for_each(|line| self.line(&format!("  {line}")))?;
        }
        match outcome.state {
            _ if self.is_json => print_json(&document(installation, outcome)),
            State::Installed => print("the member starts at the next boot"),
            State::Started => print("the member's readiness was not checked; `engenho install` waits for it"),
            State::Ready => print(&next_steps(installation.init, &installation.data_dir)),
            State::DryRun | State::Waiting | State::NotReady | State::Failed => Ok(()),
        }
    }
}

fn has_changes(installation: &Installation) -> bool {
    !installation.changes.all().is_empty() || installation.action.is_some()
}

fn document(installation: &Installation, outcome: &Outcome) -> serde_json::Value {
    let files = installation.changes.all().iter().map(|change| json!(change));
    let service = installation
        .action
        .map(|action| json!({"action": action, "kind": Kind::Service}));
    let kubeconfig = installation.data_dir.join(KUBECONFIG);
    let has_kubeconfig = installation.root.path(&kubeconfig).exists();
    let changes = Vec::from_iter(files.chain(service));
    let warnings = Vec::from_iter(installation.warnings.iter().chain(&outcome.warnings));
    json!({
        "changed": has_changes(installation),
        "changes": changes,
        "dryRun": outcome.state == State::DryRun,
        "state": outcome.state,
        "ready": outcome.state == State::Ready,
        "reason": outcome.reason,
        "version": VERSION,
        "signer": installation.signer,
        "dataDir": installation.data_dir,
        "kubeconfig": has_kubeconfig.then_some(kubeconfig),
        "warnings": warnings,
    })
}

fn next_steps(init: Init, data_dir: &Path) -> String {
    let kubeconfig = data_dir.join(KUBECONFIG);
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

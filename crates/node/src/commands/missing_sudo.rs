//! Warnings and hints for a user who forgot sudo, and whose default data directory is therefore not the member's.

use std::io::ErrorKind;
use std::path::Path;

use engenho_host::identity::has_been_member;

use super::Command;
use super::config::ConfigCommand;
use crate::cli::{CONFIG_FILE, Cli, Origin};
use crate::output::{CommandError, clean};

const HINT: &str = "this machine's member belongs to root: run the command with sudo";

/// The circumstances of a command that does not run as root.
pub(super) struct MissingSudo {
    /// Root has a member here, and the command looks in the user's default directory instead.
    misses_member: bool,
    /// Any failure may be due to the missing rights.
    is_locked_out: bool,
}

fn is_forbidden(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

impl MissingSudo {
    /// Returns `None` for root and for a container's main process, which sudo cannot help. Warns if the command could
    /// succeed on the wrong data directory.
    pub(crate) fn check(cli: &Cli) -> Option<Self> {
        if rustix::process::geteuid().is_root() || crate::container::is_main_process() {
            return None;
        }
        let (own, system) = (&cli.common.data_dir, Path::new(engenho_cli::global::SYSTEM_DATA_DIR));
        let is_local = cli.common.kubeconfig.is_none() && cli.common.context.is_none();
        let misses_member = is_local
            && cli.effective.origin("data-dir") == Origin::Default
            && (Path::new(CONFIG_FILE).exists() || is_forbidden(system) || has_been_member(system))
            && !engenho_admin::is_answered(own);
        let starts = matches!(cli.command, Command::Up(_) | Command::Join(_));
        let works_offline = matches!(
            cli.command,
            Command::Snapshot(_)
                | Command::SupportBundle(_)
                | Command::Doctor(_)
                | Command::Reset(_)
                | Command::Config(ConfigCommand::Show { .. })
        );
        if misses_member && (starts || works_offline) {
            let data_dir = own.display().to_string();
            engenho_cli::output::note(&format!("warning: using {}, but {HINT}", clean(&data_dir)));
        }
        Some(Self {
            misses_member: misses_member && !starts,
            is_locked_out: (is_local && is_forbidden(own)) || (misses_member && matches!(cli.command, Command::Ui(_))),
        })
    }

    /// Makes the hint name sudo, if that would help.
    pub(crate) fn explain(&self, mut error: CommandError) -> CommandError {
        let is_denied = self.is_locked_out || error.io_kind == Some(ErrorKind::PermissionDenied);
        if self.misses_member && error.lacks_member {
            error.hint = HINT.to_owned();
        } else if is_denied && !error.hint.contains("sudo") {
            error.hint = format!("run the command with sudo, or else {}", error.hint);
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use engenho_admin::ClientError;

    use super::*;

    #[test]
    fn hint_names_sudo_instead_of_a_second_cluster() {
        let hint = |misses_member: bool, error: CommandError| {
            MissingSudo {
                misses_member,
                is_locked_out: false,
            }
            .explain(error)
            .hint
        };
        let missing = CommandError::from(ClientError::NoDataDir {
            data_dir: "/h/engenho".into(),
        });
        assert_eq!(hint(true, missing.clone()), HINT);
        assert!(hint(false, missing).contains("engenho up"));
        assert_eq!(
            hint(true, CommandError::usage("invalid /h/engenho/a", "fix it")),
            "fix it"
        );
        let data_dir = "/h/engenho".into();
        let wrapped = anyhow::Error::from(ClientError::NotRunning { data_dir }).context("failed to list images");
        assert_eq!(hint(true, wrapped.into()), HINT);
        let denied = CommandError::failed("failed to read /a", "fix it").caused_by(&ErrorKind::PermissionDenied.into());
        assert!(hint(false, denied).contains("sudo"));
    }
}

//! The hidden subcommand with which `engenho dev` starts its background processes.

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitCode, Stdio};

use engenho_cli::output::CommandError;
use engenho_cli::process::block_on;
use tokio::process::Command;

use super::{Binary, cleanup, named, os};

pub const COMMAND: &str = "dev-helper";

/// The job of a process.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Supervisor,
    Watcher,
    Member,
    Orphan,
}

impl Role {
    const ALL: [Self; 4] = [Self::Supervisor, Self::Watcher, Self::Member, Self::Orphan];

    fn word(self) -> &'static str {
        match self {
            Self::Supervisor => "supervisor",
            Self::Watcher => "watcher",
            Self::Member => "cleanup",
            Self::Orphan => "orphan-cleanup",
        }
    }
}

/// Returns the command that starts a process for the directory of a cluster or a member.
pub(super) fn command(role: Role, dir: &Path) -> Command {
    // A rebuild may have removed the binary. Otherwise its own path gives the process its name.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    command.args([COMMAND, role.word()]).arg(dir);
    command.current_dir("/").stdin(Stdio::null());
    command
}

/// Runs the process that the command line names.
pub fn main(arguments: &[OsString], binary: &'static dyn Binary) -> ExitCode {
    // Neither a signal to the caller's process group nor the end of its terminal reaches this process.
    let _ = rustix::process::setsid();
    os::close_inherited_files();
    match block_on(Box::pin(run(arguments, binary))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = error.or_hint("fix the cause, and then stop or delete the cluster again");
            error.report();
            ExitCode::from(error.exit_code())
        }
    }
}

async fn run(arguments: &[OsString], binary: &'static dyn Binary) -> Result<(), CommandError> {
    let invalid = || CommandError::usage(format!("invalid arguments of {COMMAND}"), "run `engenho dev` instead");
    let [_, _, word, dir, rest @ ..] = arguments else {
        return Err(invalid());
    };
    let dir = Path::new(dir);
    match Role::ALL
        .into_iter()
        .find(|role| word == role.word())
        .ok_or_else(invalid)?
    {
        Role::Supervisor => {
            let request = rest.first().and_then(|text| serde_json::from_str(text.to_str()?).ok());
            Box::pin(named::supervisor::run(dir, request.ok_or_else(invalid)?, binary)).await
        }
        Role::Watcher => Ok(cleanup::watch(dir, rest.first().map(Path::new)).await?),
        Role::Member => Ok(cleanup::clean_after_member(dir).await?),
        Role::Orphan => Ok(cleanup::clean_orphan(dir).await?),
    }
}

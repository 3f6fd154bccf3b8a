//! Helper processes: hidden subcommands of this binary that keep serving while the member restarts.
//!
//! | Step | Mechanism |
//! |---|---|
//! | Start | [`Helper::spawn`] detaches the process, and gives it a socket or a pipe as its standard input |
//! | Takeover | The next member finds it through its [`ControlSocket`] |
//! | Upgrade | A member replaces a helper that runs another [`binary`] |
//! | Stop | The member sends a last request, and the helper's exit closes the connection |
//! | Crash | The member logs the exit status and error. Its next request finds the helper [absent](is_absent) |
//! | Hang | A [`Watchdog`] probes the helper, and kills its [`Process`] |
//! | Restart | [`Starts`] slows down a helper that keeps failing |
//!
//! Each helper defines its own messages. Adjacent releases take over each other's helpers, so subcommands, arguments,
//! socket names and messages must stay compatible.

mod os;
mod process;
mod reaper;
mod sock_diag;
mod socket;
mod starts;
mod stderr;
mod watchdog;

use std::ffi::CStr;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use crate::task::FAIL_TASK_VARIABLE;
pub use process::Process;
pub use reaper::reap_inherited;
pub use socket::{ControlSocket, is_absent, is_unanswered};
pub use starts::Starts;
pub use watchdog::{Verdict, Watchdog};

/// The running executable, even if its file has been replaced since startup.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// One kind of helper process.
#[derive(Clone, Copy, Debug)]
pub struct Helper {
    /// The hidden subcommand that calls [`Helper::main`].
    pub subcommand: &'static str,
    /// The name that `ps` shows. At most 15 bytes.
    pub process_name: &'static CStr,
    /// The name of the member's thread that waits for the process.
    pub reaper_name: &'static str,
}

impl Helper {
    /// Returns the command that runs this helper from the running executable.
    pub fn command(&self) -> Command {
        self.command_of(Path::new(OWN_EXECUTABLE))
    }

    /// Returns the command that runs this helper from `program`.
    pub fn command_of(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.arg0("engenho").arg(self.subcommand);
        command
    }

    /// Starts a process that outlives this one, and returns its pid. A thread reaps it, and logs a failure with
    /// the start of its standard error.
    ///
    /// The process has no other output, and no environment except [`FAIL_TASK_VARIABLE`]. It runs in `/`, unless `command`
    /// names a directory.
    pub fn spawn(&self, mut command: Command, stdin: impl Into<OwnedFd>) -> io::Result<u32> {
        if command.get_current_dir().is_none() {
            command.current_dir("/");
        }
        command.env_clear();
        if let Some(task) = std::env::var_os(FAIL_TASK_VARIABLE) {
            command.env(FAIL_TASK_VARIABLE, task);
        }
        // Use a separate process group, so that Ctrl-C reaches only the member.
        command.process_group(0);
        let stdin: OwnedFd = stdin.into();
        let errors = stderr::create()?;
        command.stdin(stdin).stdout(Stdio::null()).stderr(errors.try_clone()?);
        reaper::spawn(*self, command, errors)
    }

    /// Runs the helper in this process. `describe` returns the line to print after a failure.
    pub fn main(&self, run: impl FnOnce() -> io::Result<()>, describe: impl FnOnce(io::Error) -> String) -> ExitCode {
        let _ = rustix::thread::set_name(self.process_name);
        match run() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                let _ = writeln!(io::stderr(), "{}", describe(error));
                ExitCode::FAILURE
            }
        }
    }

    /// [`Helper::main`] on a single-threaded Tokio runtime.
    pub fn main_async(
        &self,
        run: impl Future<Output = io::Result<()>>,
        describe: impl FnOnce(io::Error) -> String,
    ) -> ExitCode {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(run)
        };
        self.main(run, describe)
    }
}

/// Returns the socket or pipe that [`Helper::spawn`] gave to this process.
pub fn stdin() -> io::Result<OwnedFd> {
    io::stdin().as_fd().try_clone_to_owned()
}

/// Returns the device and inode of the running executable. They differ between a member and a helper of another build.
pub fn binary() -> (u64, u64) {
    std::fs::metadata(OWN_EXECUTABLE).map_or((0, 0), |file| (file.dev(), file.ino()))
}

#[cfg(test)]
mod tests;

//! Minimal init for PID 1, like tini: runs the command as a child, forwards signals and reaps orphans.
//!
//! A member cannot reap orphans itself, because waiting for any child would take exit statuses from the code that
//! started those children. An upgrade calls `exec` in the child, which keeps its PID.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};

use nix::errno::Errno;
use nix::libc::SI_KERNEL;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::unistd::Pid;
use rustix::process::{WaitOptions, wait};

/// The signals that the init receives. The kernel discards others that are sent to PID 1.
const SIGNALS: [Signal; 7] = [
    Signal::SIGCHLD,
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// As PID 1, runs the command line in a child and returns its exit code. Returns `None` if this process must run the
/// command itself. Call it before any thread starts, because a signal mask applies to one thread.
pub(crate) fn run(arguments: &[OsString]) -> Option<ExitCode> {
    // By default, systemd accepts notifications only from the process that it started.
    if std::process::id() != 1 || std::env::var_os("NOTIFY_SOCKET").is_some() {
        return None;
    }
    let (name, arguments) = arguments.split_first()?;
    match spawn(name, arguments).map(supervise) {
        Ok(Ok(status)) => Some(ExitCode::from(exit_code(status))),
        Ok(Err(error)) => {
            let _ = writeln!(io::stderr(), "error: failed to wait for the child of PID 1: {error}");
            Some(ExitCode::FAILURE)
        }
        Err(error) => {
            let _ = writeln!(
                io::stderr(),
                "warning: failed to start a child of PID 1, so orphans stay zombies: {error}; check that /proc is mounted"
            );
            None
        }
    }
}

fn spawn(name: &OsString, arguments: &[OsString]) -> io::Result<Pid> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(name).args(arguments);
    // On a terminal, the child stays in the foreground process group so that it can read. Otherwise it leaves, so that
    // a signal to the group reaches it only once.
    if File::open("/dev/tty").is_err() {
        command.process_group(0);
    }
    command.spawn().map(|child| Pid::from_raw(child.id().cast_signed()))
}

/// Forwards signals and reaps processes until `child` exits.
fn supervise(child: Pid) -> io::Result<ExitStatus> {
    // Block only after the spawn, because the child would inherit the mask.
    let mask: SigSet = SIGNALS.into_iter().collect();
    mask.thread_block()?;
    let signals = SignalFd::new(&mask)?;
    loop {
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid.as_raw_nonzero().get() == child.as_raw() {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
        }
        let received = match signals.read_signal() {
            Ok(Some(received)) => received,
            Ok(None) | Err(Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        };
        let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
        if is_forwarded(signal, received.ssi_code) {
            let _ = kill(child, signal);
        }
    }
}

/// Returns whether to forward a signal whose `si_code` is `code`.
fn is_forwarded(signal: Signal, code: i32) -> bool {
    match signal {
        Signal::SIGCHLD => false,
        // The terminal has also signalled the child, and a second SIGINT would abort its graceful shutdown.
        Signal::SIGINT | Signal::SIGQUIT => code != SI_KERNEL,
        _ => true,
    }
}

/// Returns the exit code that a shell would report.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use nix::libc::SI_USER;

    use super::*;

    #[test]
    fn ctrl_c_is_not_delivered_twice() {
        assert!(!is_forwarded(Signal::SIGINT, SI_KERNEL));
        assert!(is_forwarded(Signal::SIGINT, SI_USER));
        // A terminal's hangup goes only to the session leader.
        assert!(is_forwarded(Signal::SIGHUP, SI_KERNEL));
    }

    #[test]
    fn exit_code_follows_the_shell_convention() {
        let codes = [0, 4 << 8, 9].map(|raw| exit_code(ExitStatus::from_raw(raw)));
        assert_eq!(codes, [0, 4, 137]);
    }
}

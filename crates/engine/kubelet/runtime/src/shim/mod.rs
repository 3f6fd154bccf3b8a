//! The process that stands beside each pod, and what it starts. Nothing here knows the rest of the runtime, nor tokio.
//!
//! [`shim_main`] is a zygote: it forks a shim for each line that it reads, and ends with its input. Loading this program
//! writes to 2.5 MB of its pages, which all shims share that way. `ps` shows them as `shim-` and the beginning of the sandbox's id.

mod launcher;
mod log;
mod pod;
mod streams;
mod task;
mod worker;

use std::ffi::{CString, OsString};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::os;
use crate::protocol::{SOCKET, ZYGOTE, line};

/// Runs the hidden subcommand `shim`; `args` are what follows it on the command line. To be called before any thread
/// is started.
pub fn shim_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    if !args.into_iter().eq([ZYGOTE]) {
        eprintln!("this command is for the runtime itself: it keeps the containers of pods running");
        return ExitCode::from(2);
    }
    match fork_all() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("starting the shims of pods: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Reads a directory and files of control groups, and answers with a `Result` once the shim can be talked to.
fn fork_all() -> io::Result<()> {
    rustix::thread::set_name(c"engenho-shim")?;
    loop {
        let mut asked = String::new();
        if io::stdin().read_line(&mut asked)? == 0 {
            return Ok(());
        }
        let (dir, groups): (PathBuf, Vec<PathBuf>) = serde_json::from_str(&asked)?;
        if let os::Forked::Child = os::fork()? {
            let started = serve(&dir, &groups).map_err(|error| format!("in {}: {error}", dir.display()));
            os::exit(i32::from(io::stdout().write_all(&line(&started)).is_err()));
        }
        let ended = rustix::process::wait(rustix::process::WaitOptions::empty())?;
        if ended.is_none_or(|(_, status)| status.exit_status() != Some(0)) {
            return Err(io::Error::other("one ended before it answered"));
        }
    }
}

/// Returns in the process that was started once the other one can be talked to, and there at the end of the pod.
fn serve(dir: &Path, groups: &[PathBuf]) -> io::Result<()> {
    os::ignore_broken_pipes();
    std::env::set_current_dir(dir)?;
    // The kernel keeps 15 bytes.
    let name = CString::new(format!("shim-{}", dir.file_name().unwrap_or_default().display()))?;
    let _ = std::fs::remove_file(SOCKET);
    // Who can talk to this process can do everything.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    // By a short name: the whole path might be longer than an address may be.
    let listener = UnixListener::bind(SOCKET)?;
    for group in groups {
        // Out of the group of the runtime, which may be ended as a whole. Elsewhere it is as good.
        let _ = std::fs::write(group, "0");
    }
    if let os::Forked::Parent { .. } = os::fork()? {
        return Ok(());
    }
    // Only the process that stays has this name: the one that forked it may be there for a moment longer.
    let _ = rustix::thread::set_name(&name);
    let ended = stay(listener);
    let _ = std::fs::remove_file(dir.join(SOCKET));
    os::exit(i32::from(ended.is_err()));
}

fn stay(listener: UnixListener) -> io::Result<()> {
    rustix::process::setsid()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Not every kernel has keyrings.
    let _ = os::new_keyring();
    // Among the last that the kernel kills for want of memory, where that is allowed.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-998");
    std::env::set_current_dir("/")?;
    silence()?;
    os::close_others(&[listener.as_raw_fd()])?;

    let mut signals = SigSet::empty();
    for signal in [
        Signal::SIGCHLD,
        Signal::SIGTERM,
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ] {
        signals.add(signal);
    }
    signals.thread_set_mask()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    pod::Pod::new(listener, signals).run()
}

/// Lets go of the standard streams of whoever started this process.
fn silence() -> io::Result<()> {
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    for stream in 0..3 {
        nix::unistd::dup2(null.as_raw_fd(), stream)?;
    }
    Ok(())
}

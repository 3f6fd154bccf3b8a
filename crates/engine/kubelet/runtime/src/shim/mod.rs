//! The per-pod shim process and its zygote. This module depends neither on the rest of the runtime nor on tokio.
//!
//! [`shim_main`] is a zygote: it forks one shim per input line and exits at EOF. Loading this executable dirties 2.5 MB
//! of pages, which forking lets all shims share. `ps` shows a shim as `shim-` followed by the start of the sandbox ID.

mod exec;
mod guest;
mod launcher;
mod log;
mod log_file;
mod plain_text;
mod pod;
mod streams;
mod task;
mod terminal;
mod unreadable_mounts;
mod worker;

use std::ffi::{CString, OsString};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::guest::cache::{COMPILE, compiler_main};
use crate::os;
use crate::protocol::{PROC_LINK, SOCKET, ZYGOTE, line};

/// Runs the hidden `shim` subcommand; `args` are the arguments after it. Must be called before any thread is started.
pub fn shim_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.into_iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
    if let [command, handler, mode] = &args[..]
        && command == COMPILE
    {
        return ExitCode::from(u8::from(compiler_main(handler, mode).is_err()));
    }
    if args != [ZYGOTE] {
        eprintln!("`engenho shim` is internal: the embedded runtime starts it to supervise the containers of pods");
        return ExitCode::from(2);
    }
    match fork_all() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("failed to start pod shims: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Reads requests (a sandbox directory and `cgroup.procs` files), forks a shim for each, and replies with a `Result`
/// once the shim's socket is listening.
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
            return Err(io::Error::other("a shim exited before reporting readiness"));
        }
    }
}

/// Daemonises the shim. Returns in the parent once the socket is listening; the child serves the pod and then exits.
fn serve(dir: &Path, groups: &[PathBuf]) -> io::Result<()> {
    os::ignore_broken_pipes();
    std::env::set_current_dir(dir)?;
    // The kernel truncates the name to 15 bytes.
    let name = CString::new(format!("shim-{}", dir.file_name().unwrap_or_default().display()))?;
    let _ = std::fs::remove_file(SOCKET);
    // Access to the socket is equivalent to root.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    // Bind by relative name, because the full path may not fit in `sun_path`.
    let listener = UnixListener::bind(SOCKET)?;
    for group in groups {
        // Leave the runtime's cgroup, which may be killed as a whole. A failure is tolerated.
        let _ = std::fs::write(group, "0");
    }
    if let os::Forked::Parent { .. } = os::fork()? {
        return Ok(());
    }
    // Only the long-lived process takes the name, because its parent may linger briefly.
    let _ = rustix::thread::set_name(&name);
    let ended = stay(listener);
    let _ = std::fs::remove_file(dir.join(SOCKET));
    os::exit(i32::from(ended.is_err()));
}

fn stay(listener: UnixListener) -> io::Result<()> {
    rustix::process::setsid()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // Keyrings are optional in the kernel.
    let _ = os::new_keyring();
    // Make the shim one of the last OOM victims, where permitted.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-998");
    lift_process_limit();
    let _ = std::fs::remove_file(PROC_LINK);
    std::os::unix::fs::symlink(std::fs::canonicalize("/proc/self")?, PROC_LINK)?;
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
    pod::Shim::new(listener, signals).run()
}

/// Lifts `RLIMIT_NPROC` as far as permitted, as containerd's unit does. Containers inherit it, and it counts the threads of
/// a UID in all pods together. The limit of a pod is its `pids.max`.
fn lift_process_limit() {
    let set = |limit| {
        setrlimit(
            Resource::Nproc,
            Rlimit {
                current: limit,
                maximum: limit,
            },
        )
    };
    let _ = set(None).or_else(|_| set(getrlimit(Resource::Nproc).maximum));
}

/// Redirects the inherited stdio to `/dev/null`.
fn silence() -> io::Result<()> {
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    for stream in 0..3 {
        nix::unistd::dup2(null.as_raw_fd(), stream)?;
    }
    Ok(())
}

//! A member as the main process of a container: its preparation, and the time that it has to stop.
//!
//! Such a member is the whole node. Its pods and helpers end with it, and its limits are the node's capacity.

mod cgroups;
mod main_process;
mod mounts;
mod preflight;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engenho_doctor::{Check, Level};
use engenho_host::identity;
use engenho_host::runtime::Runtime;
use engenho_volume_agent::Directories;
use foundation::failure::FailureKind;
use foundation::paths::Paths;
use foundation::task::Thread;

pub(crate) use self::main_process::{boot_id, is_main_process};
use crate::cli::values::Seconds;
use crate::output::CommandError;

/// Variable with the time between the engine's SIGTERM and its SIGKILL, which a container cannot find out.
const STOP_TIMEOUT: &str = "ENGENHO_STOP_TIMEOUT";
/// The default of Docker and podman.
const STOP_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const STOP_TIMEOUT_S_MIN: u64 = 6;
/// Time that the kernel and the engine need to notice the end of a container.
const EXIT_MARGIN: Duration = Duration::from_secs(1);
/// Limit of each wait of a stopping container whose pods and volumes are safe. Its peers often stop with it, so the
/// leadership transfer, requests, name lookups and closing connections would all run into their own timeouts.
pub(crate) const LAST_WAIT_MAX: Duration = Duration::from_millis(250);

/// True once this process has locked the data directory. Until then, open volumes may be those of a running member.
static OWNS_VOLUMES: AtomicBool = AtomicBool::new(false);

/// Returns the time that the node's shutdown may take, or `None` if pods outlive this process.
pub(crate) fn stop_timeout() -> Option<Duration> {
    is_main_process().then(|| configured_stop_timeout().unwrap_or(STOP_TIMEOUT_DEFAULT))
}

/// Ends the process shortly before the engine would kill it at `kill_at`. Call it once pods and volumes are safe: the
/// rest of a shutdown waits for peers, which may be stopping too.
pub(crate) fn exit_before(kill_at: Instant) {
    // If that time has passed, the engine is more patient than it was said to be.
    let Some(left) = kill_at.checked_duration_since(Instant::now()) else {
        return;
    };
    let exit = move || {
        std::thread::sleep(left.saturating_sub(EXIT_MARGIN));
        tracing::warn!("the container's stop timeout is ending; exiting, all acknowledged writes are on disk");
        std::process::exit(0);
    };
    if let Err(error) = Thread::isolated("stop-timeout").spawn(exit) {
        tracing::debug!(%error, "failed to start the timer of the stop timeout");
    }
}

fn configured_stop_timeout() -> Result<Duration, CommandError> {
    parse_stop_timeout(&std::env::var_os(STOP_TIMEOUT).unwrap_or_default().to_string_lossy())
}

/// Accepts a duration, or seconds as in `docker stop --timeout`.
fn parse_stop_timeout(text: &str) -> Result<Duration, CommandError> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(STOP_TIMEOUT_DEFAULT);
    }
    match text
        .parse::<Seconds>()
        .or_else(|_| format!("{text}s").parse::<Seconds>())
    {
        Ok(Seconds(seconds)) if seconds >= STOP_TIMEOUT_S_MIN => Ok(Duration::from_secs(seconds)),
        _ => Err(CommandError::usage(
            format!("invalid value {text:?} of {STOP_TIMEOUT}"),
            format!("set it to the container's stop timeout, such as 60s, and to at least {STOP_TIMEOUT_S_MIN}s"),
        )),
    }
}

/// Makes a container fit for a member. Call it on the main thread before the Tokio runtime starts, because a cgroup
/// namespace applies to one thread and its descendants.
///
/// A container that cannot run pods is refused, unless it already holds a member, whose vote the cluster may need.
pub(crate) fn prepare(data_dir: &Path, runtime: &Runtime, standard_paths: bool) -> Result<(), CommandError> {
    if is_main_process() {
        configured_stop_timeout()?;
    }
    if *runtime == Runtime::Embedded && main_process::is_behind_shell() {
        tracing::warn!(
            "PID 1 is a shell, so stopping this container kills its pods and loses their unflushed writes; \
             end the entrypoint script with `exec engenho ...`"
        );
    }
    for check in checks(data_dir, runtime) {
        match check.level {
            Level::Ok | Level::Info => {}
            Level::Fail if !identity::has_been_member(data_dir) => {
                return Err(CommandError::new(FailureKind::Refused, check.found, check.advice));
            }
            Level::Warn | Level::Fail => tracing::warn!("{}; {}", check.found, check.advice),
        }
    }
    if is_main_process() && *runtime == Runtime::Embedded {
        let paths = Paths::choose(data_dir, standard_paths)?;
        if let Err(error) = mounts::prepare(data_dir, &paths) {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

/// Checks a container, and delegates its cgroup controllers, without which no trial of a pod means anything. Returns
/// nothing on a host.
pub(crate) fn checks(data_dir: &Path, runtime: &Runtime) -> Vec<Check> {
    let runs_pods = *runtime == Runtime::Embedded;
    let mut checks = Vec::from_iter(is_main_process().then(|| preflight::check(data_dir, runs_pods)));
    if runs_pods
        && rustix::process::geteuid().is_root()
        && checks.iter().all(|check| check.level != Level::Fail)
        && let Err(error) = cgroups::delegate(is_main_process())
    {
        checks.push(Check::new(
            "cgroups",
            if is_main_process() { Level::Fail } else { Level::Warn },
            format!("pods cannot start: {error:#}"),
            "start the container with --privileged and --cgroupns=private, and without --pid=host",
        ));
    }
    checks
}

/// Allows [`release_volumes`]. Call it once the data directory is locked.
pub(crate) fn claim_volumes() {
    OWNS_VOLUMES.store(true, Ordering::Relaxed);
}

/// Releases the volumes that are still open, because the container's end would cut them off. There are some only if
/// the member failed, or was stopped while it started.
pub(crate) fn release_volumes(data_dir: &Path) {
    if is_main_process() && OWNS_VOLUMES.load(Ordering::Relaxed) {
        let paths = Paths::new(data_dir);
        for problem in engenho_volume_agent::release_at_exit(&Directories::of(&paths), &paths.kubelet) {
            tracing::warn!("{problem}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_timeout_is_a_duration_or_seconds() {
        for (text, seconds) in [("", 10), ("60", 60), ("1m30s\r\n", 90), ("6s", 6)] {
            assert_eq!(parse_stop_timeout(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["4", "0", "-1", "soon", "1.5m", "99999999999999999999"] {
            assert_eq!(parse_stop_timeout(text).unwrap_err().exit_code(), 2, "{text}");
        }
    }
}

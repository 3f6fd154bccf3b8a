//! Short-lived shim workers that start containers, with libcontainer, and exec processes.
//!
//! libcontainer is slow and allocates memory. A forked worker keeps both costs out of the shim, and the process it
//! starts is reparented to the shim when the worker exits.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use foundation::input;
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use prost::Message as _;
use rustix::mount::{OpenTreeFlags, open_tree};
use tracing::level_filters::LevelFilter;
use tracing::span;

use super::exec::Target;
use super::launcher::{HostHandles, Launcher};
use super::log::now;
use super::plain_text::plain;
use super::{terminal, unreadable_mounts};
use crate::cgroup::limits;
use crate::nesting::Nesting;
use crate::os;
use crate::protocol::{Failure, Response, Start, line};
use crate::spec::{LateMount, Launch, PodUserNamespace};

/// Maximum size of a `launch` file, in bytes. The command line and the environment may each be 2 MiB.
const LAUNCH_BYTES_MAX: u64 = 8 << 20;

/// The process that a worker starts.
pub(super) enum Job {
    /// A container.
    Start(Start),
    /// An exec process in a container, described by the files in `dir`.
    Exec {
        target: Target,
        dir: PathBuf,
        terminal: bool,
    },
}

/// stdio of the new process; all `None` with a terminal.
#[derive(Default)]
pub(super) struct Streams {
    pub(super) input: Option<OwnedFd>,
    pub(super) output: Option<OwnedFd>,
    pub(super) errors: Option<OwnedFd>,
}

impl Streams {
    fn numbers(&self) -> impl Iterator<Item = RawFd> {
        let all = [&self.input, &self.output, &self.errors];
        all.into_iter().flatten().map(AsRawFd::as_raw_fd)
    }

    /// Chowns the pipes to the pod's root, which can then chown them to other users of its user namespace.
    fn give_to(&self, users: &PodUserNamespace) -> io::Result<()> {
        use rustix::fs::{FileType, Gid, Uid, fchown, fstat};
        for stream in [&self.input, &self.output, &self.errors].into_iter().flatten() {
            // Devices are shared, so only pipes are chowned.
            if FileType::from_raw_mode(fstat(stream)?.st_mode).is_fifo() {
                let (uid, gid) = (Uid::from_raw(users.root_uid), Gid::from_raw(users.root_gid));
                fchown(stream, Some(uid), Some(gid))?;
            }
        }
        Ok(())
    }
}

/// Runs a job and sends the shim an [`Response`] over `result`, with the terminal if there is one. Never returns.
pub(super) fn run(job: Job, streams: Streams, result: UnixStream) -> ! {
    // The worker briefly outlives its response and must not be mistaken for the shim.
    let _ = rustix::thread::set_name(c"engenho-start");
    let mut keep: Vec<RawFd> = streams.numbers().collect();
    keep.push(result.as_raw_fd());
    if let Job::Exec { target, .. } = &job {
        keep.push(target.init.as_raw_fd());
    }
    let outcome = os::close_others(&keep)
        .and_then(|()| Ok(SigSet::empty().thread_set_mask()?))
        .map_err(|error| Failure::other(format!("failed to initialise the shim worker: {error}")));
    let attempt = std::panic::AssertUnwindSafe(move || work(&job, streams));
    let outcome = outcome.and_then(|()| {
        let unwound = |_| Failure::other("shim worker panicked");
        std::panic::catch_unwind(attempt).map_err(unwound)?
    });
    let (answer, terminal) = match outcome {
        Ok(StartedProcess {
            pid,
            started_at,
            terminal,
        }) => {
            let container = String::new();
            (
                Response::Running {
                    container,
                    pid,
                    started_at,
                },
                terminal,
            )
        }
        Err(failure) => (Response::Failed(failure), None),
    };
    let terminal: Vec<_> = terminal.iter().map(AsFd::as_fd).collect();
    let sent = os::send(result.as_fd(), &line(&answer), &terminal);
    os::exit(i32::from(sent.is_err()))
}

struct StartedProcess {
    pid: i32,
    started_at: i64,
    terminal: Option<OwnedFd>,
}

fn work(job: &Job, streams: Streams) -> Result<StartedProcess, Failure> {
    let (dir, with_terminal) = match job {
        Job::Start(start) => (&start.bundle, start.terminal),
        Job::Exec { dir, terminal, .. } => (dir, *terminal),
    };
    let launch = Rc::new(read_launch(&dir.join("launch"))?);
    let mut taken = open_host_handles(&launch, &streams)?;
    let (mut reports, report) =
        io::pipe().map_err(|error| Failure::other(format!("failed to create pipe: {error}")))?;
    let console = with_terminal
        .then(|| Console::new(job, &launch, &mut taken))
        .transpose();
    let console = console.map_err(|error| Failure::other(format!("failed to create the console socket: {error}")))?;
    let launcher = Launcher::new(Rc::clone(&launch), taken, report);
    let pid = match job {
        Job::Start(start) => start_container(start, &launch, launcher, streams, console.as_ref())?,
        Job::Exec { target, .. } => target.spawn(dir, launcher, streams)?,
    };
    let started_at = now();
    // The pipe closes on `execve`. Before that it may carry the reason for a failure.
    if let Some(failure) = first_report(&mut reports) {
        return Err(failure);
    }
    let terminal = console.map(Console::terminal).transpose();
    Ok(StartedProcess {
        pid,
        started_at,
        terminal: terminal.map_err(|error| {
            Failure::other(format!(
                "failed to receive the terminal from the console socket: {error}"
            ))
        })?,
    })
}

/// Creates and starts a container, and returns the PID of its init process.
fn start_container(
    start: &Start,
    launch: &Launch,
    launcher: Launcher,
    streams: Streams,
    console: Option<&Console>,
) -> Result<i32, Failure> {
    let error_log = ErrorLog::collect()?;
    unreadable_mounts::hide(&start.bundle)?;
    let mut builder = ContainerBuilder::new(start.container.clone(), SyscallType::Linux)
        .with_root_path(&start.state)
        .map_err(|error| error_log.failure(&error))?
        .with_executor(launcher)
        .with_console_socket(console.and_then(Console::path));
    builder.stdin = streams.input;
    builder.stdout = streams.output;
    builder.stderr = streams.errors;
    // Remove the state of an earlier failed start.
    let _ = fs::remove_dir_all(start.state.join(&start.container));
    let made = builder
        .as_init(&start.bundle)
        .with_systemd(false)
        .with_detach(true)
        .build();
    let mut made = made.map_err(|error| error_log.failure(&error))?;
    let pid = made.pid().map_or(0, Pid::as_raw);
    let limited = check_cgroup(pid, &start.container).and_then(|()| limit(launch));
    let started = limited.and_then(|()| made.start().map_err(|error| error_log.failure(&error)));
    if started.is_err() {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    started.map(|()| pid)
}

fn read_launch(path: &Path) -> Result<Launch, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::other(format!("failed to read {}: {error}", path.display()));
    let bytes = input::read(path, LAUNCH_BYTES_MAX).map_err(|error| failed(&error))?;
    Launch::decode(bytes.as_slice()).map_err(|error| failed(&error))
}

/// Opens the host resources that the launcher needs after `pivot_root`.
fn open_host_handles(launch: &Launch, streams: &Streams) -> Result<HostHandles, Failure> {
    let users = launch.users.as_ref().map(|users| {
        let failed = |error: io::Error| Failure::other(format!("failed to prepare the pod's user namespace: {error}"));
        streams.give_to(users).map_err(failed)?;
        fs::File::open(&users.namespace).map(OwnedFd::from).map_err(failed)
    });
    let users = users.transpose()?;
    let mounts = launch.late_mounts.iter().map(|mount| take_mount(mount, users.as_ref()));
    Ok(HostHandles {
        mounts: mounts.collect::<Result<_, _>>()?,
        users,
        compiled: launch
            .guest
            .as_ref()
            .and_then(|guest| crate::mounts::protected(Path::new(guest.compiled.as_ref()?)).ok()),
        terminal: None,
    })
}

fn take_mount(mount: &LateMount, users: Option<&OwnedFd>) -> Result<OwnedFd, Failure> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let taken = open_tree(rustix::fs::CWD, &mount.source, flags).map_err(io::Error::from);
    let taken = taken.and_then(|taken| {
        if let Some(users) = users.filter(|_| mount.mapped) {
            os::mount_mapped(taken.as_fd(), users.as_fd()).map_err(|error| {
                let what =
                    format!("filesystem does not support idmapped mounts, which `hostUsers: false` needs: {error}");
                io::Error::new(error.kind(), what)
            })?;
        }
        if mount.readonly || mount.recursive_readonly {
            os::mount_readonly(taken.as_fd(), mount.recursive_readonly)?;
        }
        Ok(taken)
    });
    taken.map_err(|error| Failure::other(format!("failed to mount {}: {error}", mount.source)))
}

/// Fails if a container is not in its own cgroup, which is named after it. In a user namespace, libcontainer goes on
/// without one, and the container could then be neither limited nor killed.
fn check_cgroup(pid: i32, container: &str) -> Result<(), Failure> {
    let is_inside = || fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(container));
    match Nesting::detect().is_none() || is_inside() {
        true => Ok(()),
        false => Err(Failure::other(
            "failed to create the container's cgroup: /sys/fs/cgroup is not writable",
        )),
    }
}

/// Applies the cgroup limits between create and start, so that the workload never runs unlimited and the limits do not
/// slow down setup.
fn limit(launch: &Launch) -> Result<(), Failure> {
    limits::apply(&launch.settings)
        .map_err(|error| Failure::other(format!("failed to apply cgroup limits: {error}")))?;
    if launch.device_program.is_empty() {
        return Ok(());
    }
    let group = Path::new("/sys/fs/cgroup").join(launch.device_group.trim_start_matches('/'));
    fs::File::open(group)
        .and_then(|group| os::attach_device_program(group.as_fd(), &launch.device_program))
        .map_err(|error| Failure::other(format!("failed to attach the cgroup device filter: {error}")))
}

/// Returns the launcher's failure, or `None` if the program started.
fn first_report(reports: &mut PipeReader) -> Option<Failure> {
    let mut report = String::new();
    let _ = reports.read_to_string(&mut report);
    serde_json::from_str(report.lines().next()?).ok()
}

/// Socket on which a new process passes its pty master.
enum Console {
    /// libcontainer opens the terminal, and mounts it on `/dev/console`.
    Libcontainer { listener: UnixListener, path: PathBuf },
    /// The launcher opens it: see [`terminal`].
    Launcher(UnixStream),
}

impl Console {
    fn new(job: &Job, launch: &Launch, taken: &mut HostHandles) -> io::Result<Console> {
        let has_dev_volume = launch.late_mounts.iter().any(|mount| mount.target == "/dev");
        match job {
            Job::Exec { .. } => {}
            Job::Start(start) if has_dev_volume => terminal::hide_from_libcontainer(&start.bundle.join("config.json"))?,
            Job::Start(start) => return Console::listen(&start.state),
        }
        let (ours, theirs) = UnixStream::pair()?;
        taken.terminal = Some(theirs);
        Ok(Console::Launcher(ours))
    }

    fn listen(dir: &Path) -> io::Result<Console> {
        fs::create_dir_all(dir)?;
        let name = format!("console-{}", std::process::id());
        // Bind by relative name, because the full path may not fit in `sun_path`.
        std::env::set_current_dir(dir)?;
        let _ = fs::remove_file(&name);
        let listener = UnixListener::bind(&name)?;
        std::env::set_current_dir("/")?;
        Ok(Console::Libcontainer {
            listener,
            path: dir.join(name),
        })
    }

    fn path(&self) -> Option<PathBuf> {
        match self {
            Console::Libcontainer { path, .. } => Some(path.clone()),
            Console::Launcher(_) => None,
        }
    }

    fn terminal(self) -> io::Result<OwnedFd> {
        match self {
            Console::Libcontainer { listener, path } => {
                let (connection, _) = listener.accept()?;
                let _ = fs::remove_file(path);
                terminal::receive(&connection)
            }
            Console::Launcher(socket) => terminal::receive(&socket),
        }
    }
}

/// Captures libcontainer's error logs. Its results report only that a step failed; the logs give the cause.
struct ErrorLog {
    read: PipeReader,
}

impl ErrorLog {
    fn collect() -> Result<ErrorLog, Failure> {
        let pipe = io::pipe().and_then(|(read, write)| {
            os::set_nonblocking(&read)?;
            os::set_nonblocking(&write)?;
            Ok((read, write))
        });
        let (read, write) = pipe.map_err(|error| Failure::other(format!("failed to create pipe: {error}")))?;
        // A worker runs one job, so no subscriber has been set yet.
        let _ = tracing::subscriber::set_global_default(ErrorRecorder { write });
        Ok(ErrorLog { read })
    }

    /// Builds a failure from the first logged error, which is the root cause, or else from `error`'s source chain.
    fn failure(&self, error: &dyn std::error::Error) -> Failure {
        let mut error_log = vec![0; 16 * 1024];
        let length = (&self.read).read(&mut error_log).unwrap_or_default();
        let error_log = String::from_utf8_lossy(&error_log[..length]);
        if let Some(cause) = root_cause(&error_log) {
            return Failure::other(plain(&cause));
        }
        Failure::other(plain(&with_causes(error)))
    }
}

/// Returns an error's text, followed by those of its causes that it does not already end with.
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !message.ends_with(&cause_text) {
            message = format!("{message}: {cause_text}");
        }
        source = cause.source();
    }
    message
}

/// Returns the first logged error. If that names only the kind of a mount error, the details come from a later line.
fn root_cause(error_log: &str) -> Option<String> {
    let mut lines = error_log.lines();
    let first = lines.next()?;
    let kinds = [": syscall", ": io error", ": nix error"];
    let step = kinds.into_iter().find_map(|kind| first.strip_suffix(kind));
    let details = lines.find_map(|line| line.strip_prefix("failed to prepare rootfs, err: "));
    Some(match (step, details) {
        (Some(step), Some(details)) => format!("{step}: {details}"),
        _ => first.to_owned(),
    })
}

/// Tracing subscriber that writes error events to a pipe, which child processes inherit.
struct ErrorRecorder {
    write: PipeWriter,
}

impl tracing::Subscriber for ErrorRecorder {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() == tracing::Level::ERROR
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::ERROR)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &tracing::Event<'_>) {
        let mut text = EventText::default();
        event.record(&mut text);
        let line = [text.message, text.fields].concat().replace('\n', " ");
        // A single write smaller than a page is atomic, so lines of different processes do not interleave.
        let end = line.floor_char_boundary(2000);
        let _ = (&self.write).write_all(format!("{}\n", &line[..end]).as_bytes());
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl tracing::field::Visit for EventText {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push_str(&format!(", {name}: {value:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::root_cause;

    #[test]
    fn failed_mount_names_its_errno() {
        let cause = |first: &str| root_cause(&format!("{first}\nfailed to prepare rootfs, err: Nix(EPERM)\n"));
        assert_eq!(
            cause("mount /proc: syscall").as_deref(),
            Some("mount /proc: Nix(EPERM)")
        );
        assert_eq!(cause("mount /a: ENOENT").as_deref(), Some("mount /a: ENOENT"));
        assert_eq!(root_cause("mount /a: syscall").as_deref(), Some("mount /a: syscall"));
        assert_eq!(root_cause(""), None);
    }
}

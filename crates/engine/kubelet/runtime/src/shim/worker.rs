//! Short-lived children of the shim that make containers, and processes in them, with libcontainer.
//!
//! libcontainer needs memory and time. A child of the shim has both and gives them back; what it starts becomes a child
//! of the shim when it ends.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use prost::Message as _;
use rustix::mount::{OpenTreeFlags, open_tree};
use tracing::level_filters::LevelFilter;
use tracing::span;

use super::launcher::{Launcher, Taken};
use super::log::now;
use crate::cgroup::limits;
use crate::os;
use crate::protocol::{Answer, Failure, Start, line};
use crate::spec::{LateMount, Launch, PodUsers};

/// Longest file that describes how to start a program, in bytes. Command lines may have 2 MiB, environments too.
const LAUNCH_BYTES_MAX: u64 = 8 << 20;

/// What is to be made.
pub(super) enum Job {
    /// A container.
    Start(Start),
    /// A process in a container, described by the files in `dir`.
    Exec {
        container: String,
        state: PathBuf,
        dir: PathBuf,
        terminal: bool,
    },
}

/// Standard streams of the new process; with a terminal there are none.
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

    /// Gives pipes to root of a pod, who may then give them to others there.
    fn give_to(&self, users: &PodUsers) -> io::Result<()> {
        use rustix::fs::{FileType, Gid, Uid, fchown, fstat};
        for stream in [&self.input, &self.output, &self.errors].into_iter().flatten() {
            // Devices belong to everybody.
            if FileType::from_raw_mode(fstat(stream)?.st_mode).is_fifo() {
                let (uid, gid) = (Uid::from_raw(users.root_uid), Gid::from_raw(users.root_gid));
                fchown(stream, Some(uid), Some(gid))?;
            }
        }
        Ok(())
    }
}

/// Does a job and tells the shim over `result`: an [`Answer`], with the terminal if there is one. Never returns.
pub(super) fn run(job: Job, streams: Streams, result: UnixStream) -> ! {
    // It outlives its answer for a moment, and is not to be taken for the shim.
    let _ = rustix::thread::set_name(c"engenho-start");
    let mut keep: Vec<RawFd> = streams.numbers().collect();
    keep.push(result.as_raw_fd());
    let outcome = os::close_others(&keep)
        .and_then(|()| Ok(SigSet::empty().thread_set_mask()?))
        .map_err(|error| Failure::other(format!("preparing a process: {error}")));
    let attempt = std::panic::AssertUnwindSafe(move || work(&job, streams));
    let outcome = outcome.and_then(|()| {
        let unwound = |_| Failure::other("the process that makes containers failed in an unexpected way");
        std::panic::catch_unwind(attempt).map_err(unwound)?
    });
    let (answer, terminal) = match outcome {
        Ok(Made {
            pid,
            started_at,
            terminal,
        }) => {
            let container = String::new();
            (
                Answer::Running {
                    container,
                    pid,
                    started_at,
                },
                terminal,
            )
        }
        Err(failure) => (Answer::Failed(failure), None),
    };
    let terminal: Vec<_> = terminal.iter().map(AsFd::as_fd).collect();
    let sent = os::send(result.as_fd(), &line(&answer), &terminal);
    os::exit(i32::from(sent.is_err()))
}

struct Made {
    pid: i32,
    started_at: i64,
    terminal: Option<OwnedFd>,
}

fn work(job: &Job, streams: Streams) -> Result<Made, Failure> {
    let notes = Notes::collect()?;
    let (container, state, dir, with_terminal) = match job {
        Job::Start(start) => (&start.container, &start.state, &start.bundle, start.terminal),
        Job::Exec {
            container,
            state,
            dir,
            terminal,
        } => (container, state, dir, *terminal),
    };
    let launch = Rc::new(read_launch(&dir.join("launch"))?);
    let taken = take_along(&launch, &streams)?;
    let (mut reports, report) = io::pipe().map_err(|error| Failure::other(format!("making a pipe: {error}")))?;
    let console = with_terminal.then(|| Console::listen(state)).transpose();
    let console = console.map_err(|error| Failure::other(format!("making a socket for the terminal: {error}")))?;

    let mut builder = ContainerBuilder::new(container.clone(), SyscallType::Linux)
        .with_root_path(state)
        .map_err(|error| notes.failure(&error))?
        .with_executor(Launcher::new(Rc::clone(&launch), taken, report))
        .with_console_socket(console.as_ref().map(|console| console.path.clone()));
    builder.stdin = streams.input;
    builder.stdout = streams.output;
    builder.stderr = streams.errors;

    let pid = match job {
        Job::Start(start) => {
            // A start that failed half-way may have left something.
            let _ = fs::remove_dir_all(state.join(container));
            let made = builder
                .as_init(&start.bundle)
                .with_systemd(false)
                .with_detach(true)
                .build();
            let mut made = made.map_err(|error| notes.failure(&error))?;
            let pid = made.pid().map_or(0, Pid::as_raw);
            let started = limit(&launch).and_then(|()| made.start().map_err(|error| notes.failure(&error)));
            if let Err(failure) = started {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                return Err(failure);
            }
            pid
        }
        Job::Exec { dir, .. } => {
            let tenant = builder
                .as_tenant()
                .with_sub_cgroup(moved_to(state, container))
                .with_detach(true)
                .with_process(Some(dir.join("process.json")));
            tenant.build().map_err(|error| notes.failure(&error))?.as_raw()
        }
    };
    let started_at = now();
    // The pipe closes when the program begins to run. Until then it may carry the reason why it doesn't.
    if let Some(failure) = first_report(&mut reports) {
        return Err(failure);
    }
    let terminal = console.map(Console::terminal).transpose();
    Ok(Made {
        pid,
        started_at,
        terminal: terminal.map_err(|error| Failure::other(format!("receiving the terminal: {error}")))?,
    })
}

/// The group below its own that a container's first process has moved to, as an init system does. In version 2 the
/// container's group then takes no more processes.
fn moved_to(state: &Path, container: &str) -> Option<String> {
    let pid = libcontainer::container::Container::load(state.join(container))
        .ok()?
        .pid()?;
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let (_, below) = groups
        .strip_prefix("0::")?
        .trim_end()
        .split_once(&format!("{container}/"))?;
    Some(below.to_owned())
}

fn read_launch(path: &Path) -> Result<Launch, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::other(format!("reading {}: {error}", path.display()));
    let file = fs::File::open(path).map_err(|error| failed(&error))?;
    let mut bytes = Vec::new();
    file.take(LAUNCH_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(|error| failed(&error))?;
    Launch::decode(bytes.as_slice()).map_err(|error| failed(&error))
}

/// Takes hold of what the container needs when the host is out of its reach.
fn take_along(launch: &Launch, streams: &Streams) -> Result<Taken, Failure> {
    let users = launch.users.as_ref().map(|users| {
        let failed = |error: io::Error| Failure::other(format!("looking for the users of the pod: {error}"));
        streams.give_to(users).map_err(failed)?;
        fs::File::open(&users.namespace).map(OwnedFd::from).map_err(failed)
    });
    let users = users.transpose()?;
    let mounts = launch.late_mounts.iter().map(|mount| take_mount(mount, users.as_ref()));
    Ok(Taken {
        mounts: mounts.collect::<Result<_, _>>()?,
        users,
    })
}

fn take_mount(mount: &LateMount, users: Option<&OwnedFd>) -> Result<OwnedFd, Failure> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let taken = open_tree(rustix::fs::CWD, &mount.source, flags).map_err(io::Error::from);
    let taken = taken.and_then(|taken| {
        if let Some(users) = users.filter(|_| mount.mapped) {
            os::mount_mapped(taken.as_fd(), users.as_fd()).map_err(|error| {
                let what = format!("the file system cannot map its files to the users of the pod: {error}");
                io::Error::new(error.kind(), what)
            })?;
        }
        if mount.readonly || mount.recursive_readonly {
            os::mount_readonly(taken.as_fd(), mount.recursive_readonly)?;
        }
        Ok(taken)
    });
    taken.map_err(|error| Failure::other(format!("mounting {}: {error}", mount.source)))
}

/// Applies the limits. The container exists, but its program has not begun: so nothing escapes the limits, and they
/// don't slow down what came before.
fn limit(launch: &Launch) -> Result<(), Failure> {
    limits::apply(&launch.settings).map_err(|error| Failure::other(format!("limiting the container: {error}")))?;
    if launch.device_program.is_empty() {
        return Ok(());
    }
    let group = Path::new("/sys/fs/cgroup").join(launch.device_group.trim_start_matches('/'));
    fs::File::open(group)
        .and_then(|group| os::attach_device_program(group.as_fd(), &launch.device_program))
        .map_err(|error| Failure::other(format!("limiting the devices of the container: {error}")))
}

/// Why the program did not start; `None` if it did.
fn first_report(reports: &mut PipeReader) -> Option<Failure> {
    let mut report = String::new();
    let _ = reports.read_to_string(&mut report);
    serde_json::from_str(report.lines().next()?).ok()
}

/// Where libcontainer hands over the terminal of a new process.
struct Console {
    listener: UnixListener,
    path: PathBuf,
}

impl Console {
    fn listen(dir: &Path) -> io::Result<Console> {
        fs::create_dir_all(dir)?;
        let name = format!("console-{}", std::process::id());
        // The whole path might be longer than an address may be.
        std::env::set_current_dir(dir)?;
        let _ = fs::remove_file(&name);
        let listener = UnixListener::bind(&name)?;
        std::env::set_current_dir("/")?;
        Ok(Console {
            listener,
            path: dir.join(name),
        })
    }

    fn terminal(self) -> io::Result<OwnedFd> {
        let (connection, _) = self.listener.accept()?;
        let _ = fs::remove_file(&self.path);
        let mut terminals = Vec::new();
        os::receive(connection.as_fd(), &mut [0; 64], &mut terminals)?;
        terminals.pop().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// What libcontainer logs as errors. Its results say that something failed, its logs what and why.
struct Notes {
    read: PipeReader,
}

impl Notes {
    fn collect() -> Result<Notes, Failure> {
        let pipe = io::pipe().and_then(|(read, write)| {
            os::set_nonblocking(&read)?;
            os::set_nonblocking(&write)?;
            Ok((read, write))
        });
        let (read, write) = pipe.map_err(|error| Failure::other(format!("making a pipe: {error}")))?;
        // This process does one job, so nobody has set one before.
        let _ = tracing::subscriber::set_global_default(Recorder { write });
        Ok(Notes { read })
    }

    /// The first error is the deepest one.
    fn failure(&self, error: &dyn std::error::Error) -> Failure {
        let mut notes = vec![0; 16 * 1024];
        let length = (&self.read).read(&mut notes).unwrap_or_default();
        let notes = String::from_utf8_lossy(&notes[..length]);
        if let Some(first) = notes.lines().next() {
            return Failure::other(first);
        }
        let mut message = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            let cause_text = cause.to_string();
            if !message.ends_with(&cause_text) {
                message = format!("{message}: {cause_text}");
            }
            source = cause.source();
        }
        Failure::other(message)
    }
}

/// Writes the text of errors to a pipe that all children of this process have too.
struct Recorder {
    write: PipeWriter,
}

impl tracing::Subscriber for Recorder {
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
        let mut text = Text::default();
        event.record(&mut text);
        let line = [text.message, text.fields].concat().replace('\n', " ");
        // One write of less than a page: lines of several processes don't mix.
        let end = line.floor_char_boundary(2000);
        let _ = (&self.write).write_all(format!("{}\n", &line[..end]).as_bytes());
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct Text {
    message: String,
    fields: String,
}

impl tracing::field::Visit for Text {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push_str(&format!(", {name}: {value:?}")),
        }
    }
}

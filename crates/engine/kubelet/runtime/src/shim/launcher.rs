//! Final container setup between libcontainer and `execve`: late mounts, propagation, capabilities and seccomp. Also
//! the pause process.

use std::collections::HashMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io::{self, PipeWriter, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;

use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use nix::errno::Errno;
use nix::mount::MsFlags;
use nix::sys::signal::{SigSet, Signal};
use oci_spec::runtime::{Process, Spec};
use rustix::mount::{MoveMountFlags, move_mount};
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread::{CapabilitySet, CapabilitySets};

use super::guest::Guest;
use super::terminal;
use crate::mounts;
use crate::os;
use crate::protocol::Failure;
use crate::seccomp;
use crate::spec::{Launch, ProcessUser, Propagation};

/// The last steps before `execve`, and libcontainer's executor. Runs in the new process, with the runtime's privileges
/// until it drops them.
#[derive(Clone)]
pub(super) struct Launcher {
    launch: Rc<Launch>,
    taken: Rc<HostHandles>,
    /// Pipe for reporting a failure. It closes on a successful `execve`.
    report: Rc<PipeWriter>,
}

/// Descriptors opened on the host before the container loses access to it.
pub(super) struct HostHandles {
    /// Sources of the late mounts, in order.
    pub(super) mounts: Vec<OwnedFd>,
    /// The pod's user namespace, if any.
    pub(super) users: Option<OwnedFd>,
    /// A read-only mount of a guest program's compiled form.
    pub(super) compiled: Option<OwnedFd>,
    /// Set if the launcher opens a terminal: the socket that takes its master.
    pub(super) terminal: Option<UnixStream>,
}

impl Launcher {
    pub(super) fn new(launch: Rc<Launch>, taken: HostHandles, report: PipeWriter) -> Launcher {
        Launcher {
            launch,
            taken: Rc::new(taken),
            report: Rc::new(report),
        }
    }

    /// Finishes the setup of this process and starts the program.
    pub(super) fn run(&self, process: Option<&Process>) -> ! {
        let Err(failure) = match self.launch.pause {
            true => pause(),
            false => self.start(
                process.and_then(Process::no_new_privileges) == Some(true),
                process.and_then(|process| process.apparmor_profile().as_deref()),
            ),
        };
        self.abort(&failure)
    }

    /// Reports a failure to the worker and exits.
    pub(super) fn abort(&self, failure: &Failure) -> ! {
        let _ = (&*self.report).write_all(&crate::protocol::line(failure));
        os::exit(failure.code)
    }
}

impl Executor for Launcher {
    fn validate(&self, _: &Spec) -> Result<(), ExecutorValidationError> {
        Ok(())
    }

    /// Does nothing: the environment is passed to `execve`.
    fn setup_envs(&self, _: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        self.run(spec.process().as_ref())
    }
}

pub(super) fn failed(what: &str) -> impl FnOnce(io::Error) -> Failure + '_ {
    move |error| Failure::other(format!("{what}: {error}"))
}

impl Launcher {
    fn start(&self, no_new_privileges: bool, apparmor_profile: Option<&str>) -> Result<Infallible, Failure> {
        let launch = &*self.launch;
        let user = launch.users.as_ref().and_then(|users| users.user.as_ref());
        if let (Some(users), Some(user)) = (&self.taken.users, user) {
            change_user(users.as_fd(), user).map_err(failed("failed to switch user in the pod's user namespace"))?;
        }
        for dir in &launch.device_dirs {
            restrict_device_dir(dir).map_err(failed(&format!("failed to set the mode of {dir}")))?;
        }
        self.finish_mounts()?;
        if let Some(socket) = &self.taken.terminal {
            terminal::open(socket).map_err(failed("failed to open a terminal in /dev/pts"))?;
        }
        enter(Path::new(&launch.working_dir)).map_err(failed(&format!(
            "failed to change to working directory {}",
            launch.working_dir
        )))?;
        let uid = rustix::process::getuid();
        own_streams(uid);

        let mut guest = Guest::of(launch, self.taken.compiled.as_ref());
        // engenho disables transparent huge pages for itself; a native program gets the host's setting.
        let _ = rustix::thread::disable_transparent_huge_pages(guest.is_some());
        if let Some(guest) = &mut guest {
            guest
                .confine(apparmor_profile)
                .map_err(failed("failed to confine the guest program"))?;
        }
        os::default_signals();
        SigSet::empty()
            .thread_set_mask()
            .map_err(io::Error::from)
            .map_err(failed("failed to unblock signals"))?;
        // Installing a seccomp filter requires either no_new_privs or CAP_SYS_ADMIN.
        let administer = !launch.filters.is_empty() && !no_new_privileges;
        drop_capabilities(launch, administer).map_err(failed("failed to drop capabilities"))?;
        for filter in &launch.filters {
            os::install_filter(&seccomp::decode(filter)).map_err(failed("failed to install seccomp filter"))?;
        }
        match guest {
            Some(guest) => guest.run().map_err(failed("failed to start the guest program")),
            None => Err(execute(launch)),
        }
    }

    /// Attaches the late mounts and sets the propagation of all. Each gets its propagation before anything is mounted below
    /// it: until then it is a peer of the host's mount, and nested mounts would appear on the host.
    fn finish_mounts(&self) -> Result<(), Failure> {
        let launch = &*self.launch;
        let is_late = |path: &str| launch.late_mounts.iter().any(|mount| mount.target == path);
        for mount in launch.propagation.iter().filter(|mount| !is_late(&mount.path)) {
            let opened = mounts::open_target_in(Path::new("/"), Path::new(&mount.path));
            match opened.and_then(|opened| isolate(opened.as_fd(), mount)) {
                // A masked path hides the mount. It is a slave, like all that libcontainer mounts.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                done => done.map_err(failed(&format!("failed to set mount propagation of {}", mount.path)))?,
            }
        }
        for (mount, source) in launch.late_mounts.iter().zip(&self.taken.mounts) {
            let what = format!("failed to mount {} at {}", mount.source, mount.target);
            mount_late(source.as_fd(), Path::new(&mount.target)).map_err(failed(&what))?;
            let mut own = launch.propagation.iter().filter(|other| other.path == mount.target);
            own.try_for_each(|own| isolate(source.as_fd(), own))
                .map_err(failed(&what))?;
        }
        match launch.shared_root {
            true => set_propagation("/", MsFlags::MS_SHARED),
            false => Ok(()),
        }
    }
}

/// Gives a directory that libcontainer created without a umask the mode that runc uses. Mounts, such as `/dev/mqueue` or
/// a masked path, have other modes and keep them.
fn restrict_device_dir(dir: &str) -> io::Result<()> {
    if fs::symlink_metadata(dir).is_ok_and(|found| found.is_dir() && found.mode() & 0o7777 == 0o777) {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Stops a mount from propagating to the host, and sets its flags.
fn isolate(mount: BorrowedFd<'_>, settings: &Propagation) -> io::Result<()> {
    if settings.executable {
        // The flag is locked if the member itself runs in a user namespace.
        let _ = os::mount_executable(mount);
    }
    os::mount_isolated(mount, settings.from_host)
}

fn set_propagation(path: &str, flags: MsFlags) -> Result<(), Failure> {
    nix::mount::mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
        .map_err(|error| Failure::other(format!("failed to set mount propagation of {path}: {error}")))
}

/// Enters the pod's user namespace and switches to `user`.
fn change_user(namespace: BorrowedFd<'_>, user: &ProcessUser) -> io::Result<()> {
    nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWUSER)?;
    let groups: Vec<Gid> = user.groups.iter().map(|group| Gid::from_raw(*group)).collect();
    let (uid, gid) = (Uid::from_raw(user.uid), groups.first().copied().unwrap_or(Gid::ROOT));
    // This process is single-threaded.
    rustix::thread::set_thread_groups(&groups)?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    // The remaining steps need the capabilities in the new namespace, even for a non-root user.
    rustix::thread::set_keep_capabilities(true)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    let mut sets = rustix::thread::capabilities(None)?;
    sets.effective = sets.permitted;
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Attaches a mount that was cloned on the host.
pub(super) fn mount_late(source: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    let is_dir = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(source)?.st_mode).is_dir();
    let target = mounts::create_target_in(Path::new("/"), target, is_dir, (0, 0))?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(source, "", &target, "", flags)?)
}

/// Changes to a directory, creating it if necessary.
fn enter(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        // New directories belong to root, not to the container's user.
        mounts::create_dir_in(Path::new("/"), dir, (0, 0))?;
    }
    std::env::set_current_dir(dir)?;
    // The kernel marks a working directory outside the root as unreachable. Reject it: a leaked descriptor could lead
    // there.
    match std::env::current_dir()?.starts_with("/") {
        true => Ok(()),
        false => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "directory is outside the container's rootfs",
        )),
    }
}

/// Makes the user the owner of stdio, so that it can reopen streams such as `/dev/stdout`.
fn own_streams(uid: Uid) {
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        let Ok(stat) = rustix::fs::fstat(stream) else {
            continue;
        };
        let null = rustix::fs::FileType::from_raw_mode(stat.st_mode).is_char_device()
            && stat.st_rdev == rustix::fs::makedev(1, 3);
        if !null {
            // Some file types cannot be chowned.
            let _ = rustix::fs::fchown(stream, Some(uid), None);
        }
    }
}

/// Reduces the capabilities to the container's set. `administer` keeps CAP_SYS_ADMIN until `execve`.
fn drop_capabilities(launch: &Launch, administer: bool) -> io::Result<()> {
    let set = CapabilitySet::from_bits_retain;
    for number in 0..u64::BITS {
        let bit = 1 << number;
        if launch.bounding & bit != 0 {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(set(bit)) {
            Ok(()) => {}
            // Past the kernel's last capability.
            Err(rustix::io::Errno::INVAL) => break,
            Err(error) => return Err(error.into()),
        }
    }
    // execve clears these for non-root users. They must stay until then: under no_new_privs the kernel grants a
    // program's file capabilities only as far as its caller had them.
    let own = launch.bounding;
    let more = if administer {
        CapabilitySet::SYS_ADMIN
    } else {
        CapabilitySet::empty()
    };
    rustix::thread::set_capabilities(
        None,
        CapabilitySets {
            effective: set(own) | more,
            permitted: set(own) | more,
            inheritable: set(launch.ambient),
        },
    )?;
    rustix::thread::clear_ambient_capability_set()?;
    for bit in (0..u64::BITS)
        .map(|number| 1 << number)
        .filter(|bit| launch.ambient & bit != 0)
    {
        rustix::thread::configure_capability_in_ambient_set(set(bit), true)?;
    }
    Ok(())
}

/// Calls `execve`, searching `PATH`. Returns only on failure.
fn execute(launch: &Launch) -> Failure {
    let strings = |all: &mut dyn Iterator<Item = Vec<u8>>| all.map(CString::new).collect::<Result<Vec<_>, _>>();
    let args = strings(&mut launch.args.iter().map(|arg| arg.clone().into_bytes()));
    let env = strings(&mut launch.env.iter().cloned());
    let (Ok(args), Ok(env), Some(name)) = (args, env, launch.args.first()) else {
        return Failure::other("command line or environment contains a NUL byte");
    };
    let attempt = |path: &Path| {
        let path = CString::new(path.as_os_str().as_encoded_bytes()).unwrap_or_default();
        let Err(error) = nix::unistd::execve(&path, &args, &env);
        error
    };
    if name.contains('/') {
        return exec_failure(name, Path::new(name), attempt(Path::new(name)));
    }
    let path = launch.env.iter().find_map(|pair| pair.strip_prefix(b"PATH="));
    let path = String::from_utf8_lossy(path.unwrap_or_default()).into_owned();
    let mut denied = None;
    for dir in path.split(':') {
        let candidate = Path::new(if dir.is_empty() { "." } else { dir }).join(name);
        match attempt(&candidate) {
            Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::ENAMETOOLONG if !candidate.exists() => {}
            Errno::EACCES => denied = denied.or(Some(candidate)),
            error => return exec_failure(name, &candidate, error),
        }
    }
    match denied {
        Some(candidate) => exec_failure(name, &candidate, Errno::EACCES),
        None => Failure {
            message: format!("exec: {name:?}: executable file not found in $PATH"),
            code: 127,
            is_exec_format: false,
        },
    }
}

fn exec_failure(name: &str, path: &Path, error: Errno) -> Failure {
    let (code, why) = match error {
        Errno::ENOENT if path.exists() => (
            127,
            "its script interpreter or dynamic loader is missing from the image".to_owned(),
        ),
        Errno::ENOENT | Errno::ENOTDIR => (127, "no such file or directory".to_owned()),
        Errno::EACCES | Errno::ENOEXEC if name.ends_with(".wasm") || name.ends_with(".wat") => {
            (126, "a WebAssembly program needs `runtimeClassName: wasi`".to_owned())
        }
        Errno::EACCES | Errno::ENOEXEC if name.ends_with(".tlisp") => {
            (126, "a tatara-lisp program needs `runtimeClassName: tlisp`".to_owned())
        }
        Errno::EACCES if path.is_dir() => (126, "is a directory".to_owned()),
        Errno::EACCES => (126, "permission denied".to_owned()),
        Errno::ENOEXEC => (
            126,
            "exec format error: is the image for another architecture?".to_owned(),
        ),
        error => (126, error.desc().to_owned()),
    };
    Failure {
        message: format!("exec: {name:?}: {why}"),
        code,
        is_exec_format: error == Errno::ENOEXEC,
    }
}

/// Runs the pause process: PID 1 of the pod's shared PID namespace, which reaps orphans.
fn pause() -> Result<Infallible, Failure> {
    let nothing = Launch::default();
    drop_capabilities(&nothing, false).map_err(failed("failed to drop capabilities"))?;
    // Non-dumpable, so that containers can neither inspect this process nor reach its root through `/proc`.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(io::Error::from)
        .map_err(failed("failed to make the pause process non-dumpable"))?;
    let _ = rustix::thread::set_name(c"pause");
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    children
        .thread_set_mask()
        .map_err(io::Error::from)
        .map_err(failed("failed to block SIGCHLD"))?;
    os::close_others(&[]).map_err(failed("failed to close file descriptors"))?;
    loop {
        let _ = children.wait();
        while matches!(rustix::process::wait(rustix::process::WaitOptions::NOHANG), Ok(Some(_))) {}
    }
}

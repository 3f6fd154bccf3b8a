//! The last steps in a new container, between what libcontainer does and the program.

use std::collections::HashMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io::{self, PipeWriter, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;

use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use nix::errno::Errno;
use nix::mount::MsFlags;
use nix::sys::signal::{SigSet, Signal};
use oci_spec::runtime::Spec;
use rustix::mount::{MoveMountFlags, move_mount};
use rustix::process::{DumpableBehavior, Gid, Uid, set_dumpable_behavior};
use rustix::thread::{CapabilitySet, CapabilitySets};

use crate::os;
use crate::protocol::Failure;
use crate::seccomp;
use crate::spec::{Launch, ProcessUser, Propagation};

/// Runs in the new process, with the rights of the runtime until it has dropped them.
#[derive(Clone)]
pub(super) struct Launcher {
    launch: Rc<Launch>,
    taken: Rc<Taken>,
    /// Where a failure is reported. It closes when the program starts.
    report: Rc<PipeWriter>,
}

/// What was taken along from the host, where the container will not see it.
pub(super) struct Taken {
    /// The sources of late mounts, in their order.
    pub(super) mounts: Vec<OwnedFd>,
    /// The user namespace of the pod, if it has one.
    pub(super) users: Option<OwnedFd>,
}

impl Launcher {
    pub(super) fn new(launch: Rc<Launch>, taken: Taken, report: PipeWriter) -> Launcher {
        Launcher {
            launch,
            taken: Rc::new(taken),
            report: Rc::new(report),
        }
    }
}

impl Executor for Launcher {
    fn validate(&self, _: &Spec) -> Result<(), ExecutorValidationError> {
        Ok(())
    }

    /// The program gets its environment when it starts. This process needs none.
    fn setup_envs(&self, _: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let no_new_privileges = spec.process().as_ref().and_then(|process| process.no_new_privileges()) == Some(true);
        let failure = match self.launch.pause {
            true => pause(),
            false => self.start(no_new_privileges),
        };
        let Err(failure) = failure;
        let _ = (&*self.report).write_all(&crate::protocol::line(&failure));
        os::exit(failure.code)
    }
}

fn failed(what: &str) -> impl FnOnce(io::Error) -> Failure + '_ {
    move |error| Failure::other(format!("{what}: {error}"))
}

impl Launcher {
    fn start(&self, no_new_privileges: bool) -> Result<Infallible, Failure> {
        let launch = &*self.launch;
        let user = launch.users.as_ref().and_then(|users| users.user.as_ref());
        if let (Some(users), Some(user)) = (&self.taken.users, user) {
            change_user(users.as_fd(), user).map_err(failed("becoming a user of the pod"))?;
        }
        self.finish_mounts()?;
        enter(Path::new(&launch.working_dir)).map_err(failed(&format!(
            "changing to the working directory {}",
            launch.working_dir
        )))?;
        let uid = rustix::process::getuid();
        own_streams(uid);

        // The member does without them; a program has what the machine gives.
        let _ = rustix::thread::disable_transparent_huge_pages(false);
        os::default_signals();
        SigSet::empty()
            .thread_set_mask()
            .map_err(io::Error::from)
            .map_err(failed("unblocking signals"))?;
        // Without new privileges anybody may install a filter; with them it takes the right to administer.
        let administer = !launch.filters.is_empty() && !no_new_privileges;
        drop_capabilities(launch, administer).map_err(failed("dropping capabilities"))?;
        for filter in &launch.filters {
            os::install_filter(&seccomp::decode(filter)).map_err(failed("installing a seccomp filter"))?;
        }
        Err(execute(launch))
    }

    /// Attaches the late mounts and sets the propagation of all. Each gets its propagation before anything is mounted below
    /// it: until then it is a peer of the host's mount, and nested mounts would appear on the host.
    fn finish_mounts(&self) -> Result<(), Failure> {
        let launch = &*self.launch;
        let is_late = |path: &str| launch.late_mounts.iter().any(|mount| mount.target == path);
        let mut early = launch.propagation.iter().filter(|mount| !is_late(&mount.path));
        early.try_for_each(isolate)?;
        for (mount, source) in launch.late_mounts.iter().zip(&self.taken.mounts) {
            let what = format!("mounting {} at {}", mount.source, mount.target);
            mount_late(source.as_fd(), Path::new(&mount.target)).map_err(failed(&what))?;
            let mut own = launch.propagation.iter().filter(|other| other.path == mount.target);
            own.try_for_each(isolate)?;
        }
        match launch.shared_root {
            true => set_propagation("/", MsFlags::MS_SHARED),
            false => Ok(()),
        }
    }
}

/// Keeps a mount from propagating to the host.
fn isolate(mount: &Propagation) -> Result<(), Failure> {
    let kind = match mount.from_host {
        true => MsFlags::MS_SLAVE,
        false => MsFlags::MS_PRIVATE,
    };
    set_propagation(&mount.path, kind | MsFlags::MS_REC)
}

fn set_propagation(path: &str, flags: MsFlags) -> Result<(), Failure> {
    nix::mount::mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
        .map_err(|error| Failure::other(format!("setting the mount propagation of {path}: {error}")))
}

/// Leaves the users of the machine for those of a pod.
fn change_user(namespace: BorrowedFd<'_>, user: &ProcessUser) -> io::Result<()> {
    nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWUSER)?;
    let groups: Vec<Gid> = user.groups.iter().map(|group| Gid::from_raw(*group)).collect();
    let (uid, gid) = (Uid::from_raw(user.uid), groups.first().copied().unwrap_or(Gid::ROOT));
    // This process has one thread.
    rustix::thread::set_thread_groups(&groups)?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    // The capabilities in the new namespace are needed for the remaining steps, whoever the user is.
    rustix::thread::set_keep_capabilities(true)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    let mut sets = rustix::thread::capabilities(None)?;
    sets.effective = sets.permitted;
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Attaches a mount that was taken along from the host.
fn mount_late(source: BorrowedFd<'_>, target: &Path) -> io::Result<()> {
    let is_dir = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(source)?.st_mode).is_dir();
    if !target.exists() {
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        match is_dir {
            true => fs::create_dir_all(target)?,
            false => drop(fs::File::create(target)?),
        }
    }
    move_mount(
        source,
        "",
        rustix::fs::CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?;
    Ok(())
}

/// Changes to a directory, and makes it if need be.
fn enter(dir: &Path) -> io::Result<()> {
    let mut path = std::path::PathBuf::new();
    for part in dir.components() {
        path.push(part);
        if fs::create_dir(&path).is_ok() {
            // Made for the container, not by its user.
            std::os::unix::fs::chown(&path, Some(0), Some(0))?;
        }
    }
    std::env::set_current_dir(dir)?;
    // The kernel marks directories outside of the root. No descriptor that leads there may have been used.
    match std::env::current_dir()?.starts_with("/") {
        true => Ok(()),
        false => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "it is outside of the container",
        )),
    }
}

/// Gives the standard streams to the user, who may want to open them again as `/dev/stdout`.
fn own_streams(uid: Uid) {
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        let Ok(stat) = rustix::fs::fstat(stream) else {
            continue;
        };
        let null = rustix::fs::FileType::from_raw_mode(stat.st_mode).is_char_device()
            && stat.st_rdev == rustix::fs::makedev(1, 3);
        if !null {
            // Some kinds of files have no owner.
            let _ = rustix::fs::fchown(stream, Some(uid), None);
        }
    }
}

/// Leaves the capabilities that the program is to have. `administer` keeps one more until the program starts.
fn drop_capabilities(launch: &Launch, administer: bool) -> io::Result<()> {
    let set = CapabilitySet::from_bits_retain;
    for number in 0..u64::BITS {
        let bit = 1 << number;
        if launch.bounding & bit != 0 {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(set(bit)) {
            Ok(()) => {}
            // The kernel knows no more.
            Err(rustix::io::Errno::INVAL) => break,
            Err(error) => return Err(error.into()),
        }
    }
    // execve takes them from users other than root. Until then they have to stay: under no_new_privs the kernel grants a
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

/// Starts the program. Returns why that did not work.
fn execute(launch: &Launch) -> Failure {
    let strings = |all: &mut dyn Iterator<Item = Vec<u8>>| all.map(CString::new).collect::<Result<Vec<_>, _>>();
    let args = strings(&mut launch.args.iter().map(|arg| arg.clone().into_bytes()));
    let env = strings(&mut launch.env.iter().cloned());
    let (Ok(args), Ok(env), Some(name)) = (args, env, launch.args.first()) else {
        return Failure::other("the command line or the environment contains a zero byte");
    };
    let attempt = |path: &Path| {
        let path = CString::new(path.as_os_str().as_encoded_bytes()).unwrap_or_default();
        let Err(error) = nix::unistd::execve(&path, &args, &env);
        error
    };
    if name.contains('/') {
        return refusal(name, Path::new(name), attempt(Path::new(name)));
    }
    let path = launch.env.iter().find_map(|pair| pair.strip_prefix(b"PATH="));
    let path = String::from_utf8_lossy(path.unwrap_or_default()).into_owned();
    let mut denied = None;
    for dir in path.split(':') {
        let candidate = Path::new(if dir.is_empty() { "." } else { dir }).join(name);
        match attempt(&candidate) {
            Errno::ENOENT | Errno::ENOTDIR if !candidate.exists() => {}
            Errno::EACCES => denied = denied.or(Some(candidate)),
            error => return refusal(name, &candidate, error),
        }
    }
    match denied {
        Some(candidate) => refusal(name, &candidate, Errno::EACCES),
        None => Failure {
            message: format!("exec: {name:?}: executable file not found in $PATH"),
            code: 127,
        },
    }
}

fn refusal(name: &str, path: &Path, error: Errno) -> Failure {
    let (code, why) = match error {
        Errno::ENOENT if path.exists() => (
            127,
            "the program that it needs to run (its interpreter or loader) is not in the image".to_owned(),
        ),
        Errno::ENOENT | Errno::ENOTDIR => (127, "no such file or directory".to_owned()),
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
    }
}

/// Is the first process of a pod: holds the namespace for processes, and takes leave of those that nobody else does.
fn pause() -> Result<Infallible, Failure> {
    let nothing = Launch::default();
    drop_capabilities(&nothing, false).map_err(failed("dropping capabilities"))?;
    // Others in the pod may neither look into this process nor through it.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(io::Error::from)
        .map_err(failed("closing the process to others"))?;
    let _ = rustix::thread::set_name(c"pause");
    let mut children = SigSet::empty();
    children.add(Signal::SIGCHLD);
    children
        .thread_set_mask()
        .map_err(io::Error::from)
        .map_err(failed("waiting for signals"))?;
    os::close_others(&[]).map_err(failed("closing descriptors"))?;
    loop {
        let _ = children.wait();
        while matches!(rustix::process::wait(rustix::process::WaitOptions::NOHANG), Ok(Some(_))) {}
    }
}

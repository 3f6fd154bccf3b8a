//! Start of a guest program. There is no `execve`, so this does what the kernel would do at that point.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::thread::{CapabilitySet, CapabilitySets};

use crate::guest::spec::GuestLaunch;
use crate::guest::{self, Engine, Program};
use crate::os;
use crate::spec::Launch;

/// The kubelet keeps the end of a longer termination message, but the cause comes first.
const MESSAGE_BYTES_MAX: usize = 2_000;
const COMPILED: &str = "/proc/compiled";

pub(super) struct Guest<'a> {
    engine: &'static Engine,
    launch: &'a Launch,
    settings: &'a GuestLaunch,
    compiled: Option<&'a OwnedFd>,
    /// The mount namespace of the guest's root directory, which must stay open.
    view: Option<File>,
}

impl<'a> Guest<'a> {
    /// Returns `None` for a native command.
    pub(super) fn of(launch: &'a Launch, compiled: Option<&'a OwnedFd>) -> Option<Self> {
        let settings = launch.guest.as_ref()?;
        let engine = guest::engine(&settings.handler)?;
        engine.runs(launch.args.first()?).then_some(Self {
            engine,
            launch,
            settings,
            compiled,
            view: None,
        })
    }

    /// Takes the steps that need capabilities.
    pub(super) fn confine(&mut self, apparmor_profile: Option<&str>) -> io::Result<()> {
        let open = |name: &str| {
            File::options()
                .write(true)
                .open(Path::new("/proc/thread-self/attr").join(name))
        };
        let label = apparmor_profile
            .map(|_| open("apparmor/current").or_else(|_| open("current")))
            .transpose()?;
        self.view = Some(self.hide_proc()?);
        match label.zip(apparmor_profile) {
            Some((mut label, profile)) => label.write_all(format!("changeprofile {profile}").as_bytes()),
            None => Ok(()),
        }
    }

    /// Changes the root to a copy of the container's mounts in which `/proc` has only the compiled program. The guest could
    /// leave its sandbox through `/proc/self/mem`, but exec processes need `/proc` in the container's own namespace.
    fn hide_proc(&self) -> io::Result<File> {
        let container = File::open("/proc/self/ns/mnt")?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        let (view, root) = (File::open("/proc/self/ns/mnt")?, File::open("/")?);
        let cover = |flags| mount(Some("tmpfs"), "/proc", Some("tmpfs"), flags, None::<&str>);
        cover(MsFlags::empty())?;
        if let Some(file) = self.compiled {
            super::launcher::mount_late(file.as_fd(), Path::new(COMPILED))?;
        }
        cover(MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY)?;
        setns(container, CloneFlags::CLONE_NEWNS)?;
        rustix::process::fchdir(root)?;
        std::os::unix::fs::chroot(".")?;
        std::env::set_current_dir(&self.launch.working_dir)?;
        Ok(view)
    }

    /// Runs the program and exits. Returns only if the process cannot be prepared.
    pub(super) fn run(&self) -> io::Result<Infallible> {
        let (launch, settings) = (self.launch, self.settings);
        let own = CapabilitySet::from_bits_retain(if rustix::process::geteuid().is_root() {
            launch.bounding
        } else {
            launch.ambient
        });
        rustix::thread::set_capabilities(
            None,
            CapabilitySets {
                effective: own,
                permitted: own,
                inheritable: CapabilitySet::empty(),
            },
        )?;
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        let _ = rustix::thread::set_name(c"engenho-guest");
        os::ignore_broken_pipes();
        os::use_builtin_resolver();
        let variable = |pair: &Vec<u8>| {
            String::from_utf8_lossy(pair)
                .split_once('=')
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        let program = Program {
            args: launch.args.clone(),
            env: launch.env.iter().filter_map(variable).collect(),
            compiled: self.compiled.map(|_| COMPILED),
            memory_bytes: settings.memory_bytes,
            fuel: settings.fuel,
            wall_clock: settings.wall_clock_ns.map(Duration::from_nanos),
            depth: settings.depth,
        };
        // This closes the report pipe too, which tells the worker that the container has started.
        os::close_others(self.view.as_ref().map(File::as_raw_fd).as_slice())?;
        let ended = std::panic::catch_unwind(|| (self.engine.run)(program))
            .unwrap_or_else(|_| Err("the engine panicked".to_owned()));
        os::exit(ended.unwrap_or_else(|reason| {
            let message = format!("{}: {reason}", launch.args[0]);
            if let Some(path) = &settings.message_path {
                let _ = fs::write(path, &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]);
            }
            let _ = writeln!(io::stderr(), "{message}");
            1
        }))
    }
}

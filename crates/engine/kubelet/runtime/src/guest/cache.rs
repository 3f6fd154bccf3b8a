//! The node's cache of compiled programs, by the digest of the program.
//!
//! Compiled code is trusted, so only this node's own compiler process fills the cache. A program that is not in it is
//! compiled in its container, within the pod's limits, which also reports an invalid one.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use engenho_cri::v1;
use foundation::file::{self, Staged};
use foundation::ordered::Order;
use parking_lot::Mutex;
use rustix::process::{Gid, Resource, Rlimit, Uid, setrlimit};

use super::spec::GuestLaunch;
use super::{check_size, engine, read_program};
use crate::mounts;
use crate::spec::Launch;

/// The argument of the `shim` subcommand that selects [`compiler_main`].
pub(crate) const COMPILE: &str = "compile";
const METERED: &str = "metered";

const CACHE_BYTES_MAX: u64 = 1 << 30;
const COMPILE_CPU_S_MAX: u64 = 300;
const COMPILE_MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Time to wait for another program's compilation.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(100);
const FAILURES_KEPT: usize = 256;
const NOBODY: u32 = 65_534;

pub(crate) struct CodeCache {
    dir: PathBuf,
    /// The entries that failed to compile, latest first. The lock admits one compilation at a time.
    failures: Mutex<Vec<PathBuf>>,
}

/// Returns the host path of a program in a new container's image. One on a volume is not cached, because another
/// container could change it between its hashing and its compilation.
fn locate(path: &Path, rootfs: &Path, config: &v1::ContainerConfig) -> io::Result<PathBuf> {
    let found = mounts::resolve_in(rootfs, &path.to_string_lossy())?;
    let resolved = Path::new("/").join(found.strip_prefix(rootfs.canonicalize()?).map_err(io::Error::other)?);
    match config
        .mounts
        .iter()
        .any(|mount| path.starts_with(&mount.container_path) || resolved.starts_with(&mount.container_path))
    {
        true => Err(io::Error::other("it is on a volume")),
        false => Ok(found),
    }
}

impl CodeCache {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            failures: Mutex::default(),
        }
    }

    /// Adds the compiled form of a container's program to its launch parameters, if it can have one. Blocking.
    pub(crate) fn supply(&self, launch: &mut Launch, rootfs: &Path, config: &v1::ContainerConfig) {
        let (Some(guest), Some(command)) = (&mut launch.guest, launch.args.first()) else {
            return;
        };
        if engine(&guest.handler).is_some_and(|engine| engine.compile.is_some() && engine.runs(command)) {
            match locate(&Path::new(&launch.working_dir).join(command), rootfs, config)
                .and_then(|program| self.get(guest, &program))
            {
                Ok(entry) => guest.compiled = Some(entry.to_string_lossy().into_owned()),
                Err(error) => {
                    tracing::debug!(command, %error, "failed to cache a program; its container will compile it")
                }
            }
        }
    }

    fn get(&self, guest: &GuestLaunch, program: &Path) -> io::Result<PathBuf> {
        check_size(&fs::metadata(program)?)?;
        let (mut program, own) = (File::open(program)?, fs::metadata("/proc/self/exe")?);
        let mode = if guest.fuel.is_some() { METERED } else { "plain" };
        let digest = blake3::Hasher::new().update_reader(&program)?.finalize();
        // Another build of engenho may have another compiler.
        let entry = self.dir.join(format!("{digest}-{mode}-{}-{}", own.len(), own.mtime()));
        let touch = || File::open(&entry)?.set_modified(SystemTime::now());
        if touch().is_ok() {
            return Ok(entry);
        }
        let mut failures = self
            .failures
            .try_lock_for(QUEUE_TIMEOUT)
            .ok_or(io::ErrorKind::TimedOut)?;
        if touch().is_err() && !failures.contains(&entry) {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            file::remove_leftovers(&self.dir)?;
            // The temporary file of earlier releases.
            let _ = fs::remove_file(self.dir.join("partial"));
            self.evict()?;
            program.rewind()?;
            let output = Staged::create(&entry, 0o444)?;
            let mut compiler = Command::new("/proc/self/exe");
            compiler
                .arg0("engenho")
                .args(["shim", COMPILE, &guest.handler, mode])
                .env_clear();
            if compiler
                .stdin(program)
                .stdout(output.as_file().try_clone()?)
                .stderr(Stdio::null())
                .status()?
                .success()
            {
                output.commit()?;
            } else {
                failures.insert(0, entry.clone());
                failures.truncate(FAILURES_KEPT);
            }
        }
        touch().map(|()| entry)
    }

    /// Deletes the least recently used entries. Running programs keep their mapping.
    fn evict(&self) -> io::Result<()> {
        let mut entries: Vec<_> = fs::read_dir(&self.dir)?
            .flatten()
            .filter_map(|entry| Some((entry.metadata().ok()?, entry.path())))
            .collect();
        entries.order_by_key(|(file, _)| std::cmp::Reverse(file.mtime()));
        let mut bytes = 0;
        for (file, path) in entries {
            bytes += file.len();
            if bytes > CACHE_BYTES_MAX {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Compiles standard input to standard output, as `nobody`. The process must not have started a thread.
pub(crate) fn compiler_main(handler: &str, mode: &str) -> io::Result<()> {
    let compile = engine(handler)
        .and_then(|engine| engine.compile)
        .ok_or(io::ErrorKind::Unsupported)?;
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    for (resource, most) in [
        (Resource::Cpu, COMPILE_CPU_S_MAX),
        (Resource::Data, COMPILE_MEMORY_BYTES_MAX),
        (Resource::Fsize, CACHE_BYTES_MAX),
    ] {
        setrlimit(
            resource,
            Rlimit {
                current: Some(most),
                maximum: Some(most),
            },
        )?;
    }
    // The change of user also makes the process non-dumpable.
    let (uid, gid) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    let program = read_program(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    io::stdout().write_all(&compile(&program, mode == METERED).map_err(io::Error::other)?)?;
    io::stdout().flush()
}

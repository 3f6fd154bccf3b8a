//! The root file system of a sandbox: a directory of its own, with the host's programs mounted read-only.
//!
//! The host's other mounts are detached. The member can thus neither write to the host's directories, nor reach its
//! sockets, nor keep one of its volumes busy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::namespaces;

/// The root's name in the cluster's directory.
const NAME: &str = "sandbox-root";
const NONE: Option<&str> = None;

#[rustfmt::skip]
const PROGRAMS: [&str; 10] = [
    "/usr", "/etc", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/nix/store", "/gnu/store", "/run/current-system",
];
/// The kernel's file systems, with the cgroups. `/sys` itself is mounted anew, so that it has the sandbox's interfaces.
const KERNEL: [&str; 4] = ["/proc", "/dev", "/sys/fs", "/sys/kernel/security"];

/// Returns the root of the sandbox whose member has this data directory.
pub(crate) fn of(data_dir: &Path) -> PathBuf {
    data_dir.with_file_name(NAME)
}

/// Moves the calling thread into new namespaces and into the root, and returns the path of the network namespace. The
/// paths in `read_only` have no symbolic links.
pub(crate) fn enter(hostname: &str, data_dir: &Path, read_only: &[PathBuf]) -> io::Result<PathBuf> {
    let root = Root(of(data_dir));
    let netns = namespaces::unshare_all(hostname)?;
    for directory in ["run", "sys", "tmp"] {
        fs::create_dir_all(root.0.join(directory))?;
    }
    mount(Some(&root.0), &root.0, NONE, MsFlags::MS_BIND, NONE)?;
    for path in PROGRAMS.map(Path::new).into_iter().filter(|path| path.exists()) {
        match fs::read_link(path) {
            Ok(_) if root.at(path).is_symlink() => {}
            Ok(target) => symlink(target, root.at(path))?,
            Err(_) => root.bind_read_only(path)?,
        }
    }
    mount(
        Some("sysfs"),
        &root.0.join("sys"),
        Some("sysfs"),
        MsFlags::empty(),
        NONE,
    )?;
    for path in KERNEL.map(Path::new).into_iter().filter(|path| path.exists()) {
        root.bind(path, MsFlags::MS_REC)?;
    }
    for path in read_only.iter().chain([&std::env::current_exe()?]) {
        root.bind_read_only(path)?;
    }
    root.bind(data_dir, MsFlags::empty())?;
    std::env::set_current_dir(&root.0)?;
    rustix::process::pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    std::env::set_current_dir("/")?;
    Ok(netns)
}

struct Root(PathBuf);

impl Root {
    fn at(&self, path: &Path) -> PathBuf {
        self.0.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Mounts a file or a directory of the host at the same path.
    fn bind(&self, path: &Path, flags: MsFlags) -> io::Result<()> {
        let target = self.at(path);
        let bind = || {
            if path.is_dir() {
                fs::create_dir_all(&target)?;
            } else if !target.exists() {
                target.parent().map_or(Ok(()), fs::create_dir_all)?;
                File::create(&target)?;
            }
            io::Result::Ok(mount(Some(path), &target, NONE, MsFlags::MS_BIND | flags, NONE)?)
        };
        bind().map_err(|error| io::Error::new(error.kind(), format!("failed to mount {}: {error}", path.display())))
    }

    fn bind_read_only(&self, path: &Path) -> io::Result<()> {
        self.bind(path, MsFlags::empty())?;
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        Ok(mount(NONE, &self.at(path), NONE, flags, NONE)?)
    }
}

//! Mount points of a container that has not started: symlink resolution across its image and volumes, and creation.
//!
//! A mount lands where the symlinks in its path lead, even if nothing exists there yet. With `/var/run -> /run` in the
//! image, only the resolved paths tell which mounts are nested.

use std::io;
use std::path::{Component, Path, PathBuf};

use foundation::ordered::Order;

use crate::mounts;
use crate::spec::DeviceNode;
use crate::spec::mounts::{Bind, depth};

/// Maximum number of symlinks in one path, as in the kernel.
const LINKS_MAX: u32 = 40;

/// Directories on which the runtime mounts kernel filesystems.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// The files in `/proc` that runc lets a volume replace, mostly for LXCFS.
const REPLACEABLE_IN_PROC: [&str; 10] = [
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "slabinfo",
    "stat",
    "swaps",
    "sys/crypto/fips_enabled",
    "sys/kernel/ns_last_pid",
    "uptime",
];

/// A path that a container cannot use.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathError {
    #[error("path {0:?} has too many levels of symbolic links")]
    Loop(String),
    #[error("path {0:?} leads to a name that is not UTF-8")]
    Encoding(String),
    #[error("mount path {0:?} is the container's root: use a directory below it")]
    Root(String),
    #[error("{0:?} cannot be mounted because it is inside /proc: use a path such as /host/proc")]
    Proc(String),
}

/// The files that a container will see. The targets of `binds` are resolved.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) rootfs: &'a Path,
    pub(crate) binds: &'a [Bind],
}

impl<'a> View<'a> {
    /// Returns the innermost mount that holds a resolved path.
    fn bind_at(self, path: &Path) -> Option<&'a Bind> {
        let around = self.binds.iter().filter(|bind| path.starts_with(&bind.target));
        around.max_by_key(|bind| bind.target.len())
    }

    /// Returns the volume or rootfs on the host that holds a resolved path, and the path within it.
    fn locate<'p>(self, path: &'p Path) -> Option<(&'a Path, &'p Path)> {
        match self.bind_at(path) {
            Some(bind) => Some((Path::new(&bind.source), path.strip_prefix(&bind.target).ok()?)),
            None => (!is_kernel_path(path)).then_some((self.rootfs, path)),
        }
    }

    /// Returns the absolute form of a path, without symlinks and `..`. It need not exist.
    pub(crate) fn resolve(self, path: &str) -> Result<String, PathError> {
        let (mut resolved, mut links) = (PathBuf::from("/"), 0);
        self.walk(&mut resolved, Path::new(path), &mut links)
            .ok_or_else(|| PathError::Loop(path.to_owned()))?;
        resolved
            .into_os_string()
            .into_string()
            .map_err(|_| PathError::Encoding(path.to_owned()))
    }

    /// Moves `at` along `path`. Returns `None` after too many symlinks.
    fn walk(self, at: &mut PathBuf, path: &Path, links: &mut u32) -> Option<()> {
        for part in path.components() {
            if part == Component::ParentDir {
                at.pop();
            } else if part != Component::CurDir {
                at.push(part);
                let link = self
                    .locate(at)
                    .and_then(|(root, inside)| mounts::read_link_in(root, inside));
                let Some(link) = link else { continue };
                *links += 1;
                if *links > LINKS_MAX {
                    return None;
                }
                at.pop();
                self.walk(at, &link, links)?;
            }
        }
        Some(())
    }

    /// Reads a file, if a volume supplies it.
    pub(crate) fn read_mounted(self, path: &str) -> Option<String> {
        let path = self.resolve(path).ok()?;
        let bind = self.bind_at(Path::new(&path))?;
        let read = match path.strip_prefix(bind.target.as_str())? {
            "" => mounts::read_in(Path::new("/"), &bind.source),
            inside => mounts::read_in(Path::new(&bind.source), inside),
        };
        read.ok().flatten()
    }

    /// Creates the mount points that lie in the rootfs, which may be read-only by the time of the mount.
    pub(crate) fn create_targets(self, owner: (u32, u32)) -> io::Result<()> {
        for bind in self.binds {
            let target = Path::new(&bind.target);
            if !is_kernel_path(target) && target.parent().and_then(|dir| self.bind_at(dir)).is_none() {
                mounts::create_target_in(self.rootfs, target, Path::new(&bind.source).is_dir(), owner)
                    .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", bind.target)))?;
            }
        }
        Ok(())
    }

    /// Creates a directory if it lies in the rootfs.
    pub(crate) fn create_dir(self, path: &str, owner: (u32, u32)) -> io::Result<()> {
        let path = PathBuf::from(self.resolve(path).map_err(io::Error::other)?);
        match is_kernel_path(&path) || self.bind_at(&path).is_some() {
            true => Ok(()),
            false => mounts::create_dir_in(self.rootfs, &path, owner),
        }
    }

    /// Creates the device nodes outside `/dev` or in a volume, and returns the others for libcontainer. Without
    /// `can_mknod` it creates only a mount point for each, and returns those too.
    pub(crate) fn create_devices(self, nodes: Vec<DeviceNode>, can_mknod: bool) -> io::Result<Vec<DeviceNode>> {
        let mut left = Vec::new();
        let has_dev = self.bind_at(Path::new("/dev")).is_some();
        for mut node in nodes {
            node.path = self.resolve(&node.path).map_err(io::Error::other)?;
            let path = PathBuf::from(&node.path);
            if path.starts_with("/dev") && (has_dev || self.bind_at(&path).is_none()) {
                left.push(node);
                continue;
            }
            let is_writable = self.bind_at(&path).is_none_or(|bind| !bind.readonly);
            let created = match self.locate(&path) {
                // A mount supplies the file.
                Some((_, inside)) if inside.as_os_str().is_empty() => Ok(()),
                Some((root, inside)) if mounts::open_target_in(root, inside).is_ok() => Ok(()),
                Some((root, inside)) if is_writable && !can_mknod => {
                    left.push(node.clone());
                    mounts::create_target_in(root, inside, false, (0, 0)).map(drop)
                }
                Some((root, inside)) if is_writable => mounts::create_device_in(root, inside, &node),
                _ => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            };
            created.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", node.path)))?;
        }
        Ok(left)
    }
}

fn is_kernel_path(path: &Path) -> bool {
    KERNEL_DIRS.iter().any(|dir| path.starts_with(dir))
}

/// Resolves and checks the targets of mounts, and returns them in containerd's order: each sees the mounts with shorter
/// paths, and wins over them. The first `implicit` mounts are those that the pod did not request.
pub(crate) fn resolve_targets(rootfs: &Path, binds: Vec<Bind>, implicit: usize) -> Result<Vec<Bind>, PathError> {
    let mut ordered: Vec<(usize, Bind)> = binds.into_iter().enumerate().collect();
    ordered.order_by_key(|(_, bind)| depth(&bind.target));
    let mut mounted: Vec<Bind> = Vec::new();
    // The source of each implicit mount, and the depth of its unresolved path.
    let mut hideable: Vec<(String, usize)> = Vec::new();
    for (index, bind) in ordered {
        let target = View {
            rootfs,
            binds: &mounted,
        }
        .resolve(&bind.target)?;
        if target == "/" {
            return Err(PathError::Root(bind.target.clone()));
        }
        // The rest of the container's setup trusts what it finds in `/proc`.
        let is_allowed = match target.strip_prefix("/proc/") {
            Some(file) => REPLACEABLE_IN_PROC.contains(&file),
            None => target != "/proc" || is_procfs(&bind.source),
        };
        if !is_allowed {
            return Err(PathError::Proc(bind.target.clone()));
        }
        let level = depth(&bind.target);
        if index < implicit {
            hideable.push((bind.source.clone(), level));
        } else {
            // With `VOLUME /data` and `/data -> /mnt/disk/data`, the pod's volume at `/mnt/disk` must get the data.
            mounted.retain(|other| {
                let is_earlier = hideable
                    .iter()
                    .any(|(source, at)| *source == other.source && *at < level);
                !(is_earlier && Path::new(&other.target).starts_with(&target))
            });
        }
        mounted.push(Bind { target, ..bind });
    }
    Ok(mounted)
}

fn is_procfs(path: &str) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    /// Resolves a mount path in a container that has a volume at `/volume`.
    fn resolved(target: &str) -> Result<String, PathError> {
        let dir = tempfile::tempdir().expect("a directory");
        for (link, to) in [
            ("root/var/run", "../run"),
            ("root/data", "/var/run/data"),
            ("root/up", "../../.."),
            ("root/loop", "loop"),
            ("root/kernel", "/proc/sys"),
            ("root/dev/shm", "/hidden"),
            ("root/volume/plain", "/hidden"),
            ("volume/link", "/data"),
        ] {
            let link = dir.path().join(link);
            fs::create_dir_all(link.parent().expect("a parent")).expect("a directory");
            std::os::unix::fs::symlink(to, link).expect("a link");
        }
        let volume = dir.path().join("volume");
        let binds = vec![Bind::new("", target), Bind::new(volume.to_string_lossy(), "/volume")];
        let binds = resolve_targets(&dir.path().join("root"), binds, 0)?;
        Ok(binds
            .into_iter()
            .find(|bind| bind.source.is_empty())
            .expect("the mount")
            .target)
    }

    #[test]
    fn longer_path_comes_later_and_hides_only_implicit_mounts() {
        let dir = tempfile::tempdir().expect("a directory");
        std::os::unix::fs::symlink("/mnt/disk/data", dir.path().join("data")).expect("a link");
        let targets = |paths: [&str; 2], implicit: usize| -> Vec<String> {
            let binds = paths.map(|path| Bind::new(format!("/nowhere{path}"), path)).to_vec();
            let binds = resolve_targets(dir.path(), binds, implicit).expect("mounts");
            binds.into_iter().map(|bind| bind.target).collect()
        };
        assert_eq!(targets(["/data", "/mnt/disk"], 1), ["/mnt/disk"]);
        assert_eq!(targets(["/data", "/mnt"], 1), ["/mnt/disk/data", "/mnt"]);
        assert_eq!(targets(["/mnt/disk", "/data"], 0), ["/mnt/disk/data", "/mnt/disk"]);
    }

    #[test]
    fn targets_follow_the_links_that_the_container_sees() {
        for (target, expected) in [
            ("/var/run/secrets/", "/run/secrets"),
            ("/data/../other", "/run/other"),
            ("/up/etc", "/etc"),
            ("./relative", "/relative"),
            ("/dev/shm", "/dev/shm"),
            ("/volume/plain", "/volume/plain"),
            ("/volume/link/file", "/run/data/file"),
            ("/proc/meminfo", "/proc/meminfo"),
        ] {
            assert_eq!(resolved(target), Ok(expected.to_owned()), "{target}");
        }
    }

    #[test]
    fn root_proc_and_loops_are_rejected() {
        assert!(matches!(resolved("/up"), Err(PathError::Root(_))));
        assert!(matches!(resolved("/loop"), Err(PathError::Loop(_))));
        assert!(matches!(resolved("/proc"), Err(PathError::Proc(_))));
        assert!(matches!(resolved("/kernel"), Err(PathError::Proc(_))));
    }

    proptest! {
        #[test]
        fn resolved_target_resolves_to_itself(path in r"(/(var|run|data|up|\.|\.\.)){0,6}/end") {
            let once = resolved(&path).expect("a target");
            prop_assert!(once.starts_with('/') && !once.contains('.'));
            let twice = resolved(&once).expect("a target");
            prop_assert_eq!(twice, once);
        }
    }
}

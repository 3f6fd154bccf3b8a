//! Host-side mounts: the overlayfs rootfs of containers, idmapped mounts, `/dev/shm`, and safe path resolution in a
//! rootfs.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use foundation::mountinfo;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use crate::os;

/// Maximum length of an `fsconfig` string value, in bytes.
const VALUE_BYTES_MAX: usize = 255;

/// Maximum size of an image file that the runtime reads itself, in bytes.
const IMAGE_FILE_BYTES_MAX: u64 = 4 << 20;

/// An overlayfs mount.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Overlay<'a> {
    /// Lower directories, topmost first.
    pub(crate) layers: &'a [String],
    /// `upperdir` and `workdir`. Without them the mount is read-only.
    pub(crate) upper: Option<(&'a Path, &'a Path)>,
    /// Mount with `userxattr`: overlay metadata is in the `user.` xattr namespace.
    pub(crate) userxattr: bool,
}

impl Overlay<'_> {
    /// Mounts the overlay. Kernels before 6.5 take all layers in one option string, which is too short for many layers;
    /// each layer then gets a temporary short symlink under `names`.
    fn mount(self, target: &Path, names: &Path) -> io::Result<()> {
        fs::create_dir_all(target)?;
        let short = self.layers.iter().all(|layer| layer.len() <= VALUE_BYTES_MAX);
        if short {
            match self.mount_by_layers(target) {
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
                done => return done,
            }
        }
        let mounted = self.mount_by_names(target, names);
        let _ = fs::remove_dir_all(names);
        mounted
    }

    /// Mounts the overlay, idmapped to the user namespace file `users` if there is one.
    pub(crate) fn mount_by(self, users: Option<&Path>, target: &Path, names: &Path) -> io::Result<()> {
        match users {
            Some(users) => self.mount_for(fs::File::open(users)?.as_fd(), target, names),
            None => self.mount(target, names),
        }
    }

    /// Mounts the overlay on idmapped copies of its layers. Other users of the layers are unaffected.
    fn mount_for(self, users: BorrowedFd<'_>, target: &Path, names: &Path) -> io::Result<()> {
        let dir = names.with_extension("mapped");
        fs::create_dir_all(&dir)?;
        let attach = |(number, layer): (usize, &String)| {
            let at = dir.join(number.to_string());
            fs::create_dir_all(&at)?;
            let layer = mapped(Path::new(layer), users)?;
            os::mount_readonly(layer.as_fd(), false)?;
            move_mount(&layer, "", CWD, &at, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
            Ok(at.to_string_lossy().into_owned())
        };
        let layers: io::Result<Vec<String>> = self.layers.iter().enumerate().map(attach).collect();
        let mounted = layers.and_then(|layers| {
            let mapped = Overlay {
                layers: &layers,
                ..self
            };
            mapped.mount(target, names)
        });
        // The overlay holds its own references to the layers.
        for number in 0..self.layers.len() {
            let at = dir.join(number.to_string());
            unmount(&at)?;
            let _ = fs::remove_dir(at);
        }
        let _ = fs::remove_dir(dir);
        mounted
    }

    fn options(self) -> impl Iterator<Item = &'static str> {
        let marks = self.userxattr.then_some("userxattr");
        // The writable layer is discarded with the container, so `volatile` skips syncs and removal does not wait for
        // the disk.
        marks.into_iter().chain(self.upper.map(|_| "volatile"))
    }

    fn mount_by_layers(self, target: &Path) -> io::Result<()> {
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&context, "source", "overlay")?;
        for layer in self.layers {
            fsconfig_set_string(&context, "lowerdir+", layer.as_str())?;
        }
        match self.upper {
            Some((upper, work)) => {
                fsconfig_set_string(&context, "upperdir", upper)?;
                fsconfig_set_string(&context, "workdir", work)?;
            }
            // The kernel rejects a read-only overlay with a single layer.
            None if self.layers.len() == 1 => return Err(io::Error::from_raw_os_error(libc::EINVAL)),
            None => {}
        }
        for option in self.options() {
            fsconfig_set_flag(&context, option)?;
        }
        fsconfig_create(&context)?;
        let mounted = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        move_mount(&mounted, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        Ok(())
    }

    fn mount_by_names(self, target: &Path, names: &Path) -> io::Result<()> {
        let _ = fs::remove_dir_all(names);
        fs::create_dir_all(names)?;
        for (number, layer) in self.layers.iter().enumerate() {
            std::os::unix::fs::symlink(layer, names.join(number.to_string()))?;
        }
        let dir = fs::File::open(names)?;
        let at = |name: &str| format!("/proc/self/fd/{}/{name}", std::os::fd::AsRawFd::as_raw_fd(&dir));
        let mut layers: Vec<String> = (0..self.layers.len()).map(|number| at(&number.to_string())).collect();
        let mut options = String::new();
        match self.upper {
            Some((upper, work)) => {
                std::os::unix::fs::symlink(upper, names.join("upper"))?;
                std::os::unix::fs::symlink(work, names.join("work"))?;
                options = format!(",upperdir={},workdir={}", at("upper"), at("work"));
            }
            None if layers.len() == 1 => {
                fs::create_dir(names.join("empty"))?;
                layers.push(at("empty"));
            }
            None => {}
        }
        self.options()
            .for_each(|option| options = format!("{options},{option}"));
        let options = format!("lowerdir={}{options}", layers.join(":"));
        mount(
            Some("overlay"),
            target,
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )?;
        Ok(())
    }
}

/// Mounts the tmpfs that a pod's containers share as `/dev/shm`. `root` is the host UID and GID of the pod's root user.
pub(crate) fn shared_memory(target: &Path, root: (u32, u32)) -> io::Result<()> {
    fs::create_dir_all(target)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let options = format!("mode=1777,size=65536k,uid={},gid={}", root.0, root.1);
    mount(Some("shm"), target, Some("tmpfs"), flags, Some(options.as_str()))?;
    Ok(())
}

/// Returns a detached clone of the mount at `path`, idmapped to a user namespace.
pub(crate) fn mapped(path: &Path, users: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, path, flags)?;
    os::mount_mapped(copy.as_fd(), users)?;
    Ok(copy)
}

/// Lazily unmounts everything mounted at a path. Succeeds if nothing is mounted there.
pub(crate) fn unmount(target: &Path) -> io::Result<()> {
    // Mounts may be stacked.
    loop {
        match umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => return Ok(()),
            Err(error) => {
                let what = format!("failed to unmount {}: {error}", target.display());
                return Err(io::Error::new(io::Error::from(error).kind(), what));
            }
        }
    }
}

/// Returns the mount points at and below a directory, most recent first.
pub(crate) fn mounted_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    // mountinfo lists canonical paths.
    let dir = match fs::canonicalize(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        dir => dir?,
    };
    let points = mountinfo::read()?.into_iter().rev().map(|mount| mount.point);
    Ok(points.filter(|point| point.starts_with(&dir)).collect())
}

/// Returns whether the mount that contains `path` has shared propagation.
pub(crate) fn is_shared(path: &Path) -> io::Result<bool> {
    let path = fs::canonicalize(path)?;
    let mounts = mountinfo::read()?;
    let around = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    // Among mounts on the same mount point, the last one is on top.
    let nearest = around.max_by_key(|mount| mount.point.components().count());
    Ok(nearest.is_some_and(|mount| mount.is_shared))
}

/// Opens a path with `RESOLVE_IN_ROOT`, so that no symlink can escape `root`.
fn open_in(root: impl AsFd, path: impl rustix::path::Arg + Copy, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    loop {
        match rustix::fs::openat2(
            &root,
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT,
        ) {
            // A concurrent rename or mount anywhere on the host makes the kernel ask for a retry.
            Err(rustix::io::Errno::AGAIN) => std::thread::yield_now(),
            opened => return opened,
        }
    }
}

/// Reads a file in a rootfs, resolving symlinks within the rootfs. Returns `None` if there is no such file.
pub(crate) fn read_in(root: &Path, path: &str) -> io::Result<Option<String>> {
    let file = match open_in(fs::File::open(root)?, path, OFlags::RDONLY | OFlags::NONBLOCK) {
        Ok(file) => fs::File::from(file),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if !file.metadata()?.is_file() {
        return Ok(None);
    }
    let mut text = Vec::new();
    io::Read::read_to_end(&mut io::Read::take(file, IMAGE_FILE_BYTES_MAX), &mut text)?;
    Ok(Some(String::from_utf8_lossy(&text).into_owned()))
}

/// Resolves a path in a rootfs to its host path.
pub(crate) fn resolve_in(root: &Path, path: &str) -> io::Result<PathBuf> {
    let opened = open_in(fs::File::open(root)?, path, OFlags::PATH)?;
    fs::read_link(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&opened)))
}

/// Creates a directory and its parents in a rootfs. New directories are owned by `owner`.
pub(crate) fn create_dir_in(root: &Path, path: &str, owner: (u32, u32)) -> io::Result<()> {
    open_dir_in(&fs::File::open(root)?, Path::new(path), owner).map(drop)
}

/// Creates a mount point in a rootfs: a directory or an empty file.
pub(crate) fn create_target_in(root: &Path, path: &str, is_dir: bool, owner: (u32, u32)) -> io::Result<()> {
    if is_dir {
        return create_dir_in(root, path, owner);
    }
    let (root, path) = (fs::File::open(root)?, Path::new(path));
    let (Err(rustix::io::Errno::NOENT), Some(name)) = (open_in(&root, path, OFlags::PATH), path.file_name()) else {
        return Ok(());
    };
    let dir = open_dir_in(&root, path.parent().unwrap_or(Path::new("/")), owner)?;
    // Replace a dangling symlink.
    let _ = rustix::fs::unlinkat(&dir, name, rustix::fs::AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    own(
        &rustix::fs::openat(&dir, name, flags, Mode::from_raw_mode(0o644))?,
        owner,
    )
}

fn open_dir_in(root: &fs::File, path: &Path, owner: (u32, u32)) -> io::Result<OwnedFd> {
    let open = |path: &Path| open_in(root, path, OFlags::RDONLY | OFlags::DIRECTORY);
    let mut made = PathBuf::from("/");
    let mut dir = open(&made)?;
    for part in path.components() {
        let std::path::Component::Normal(name) = part else {
            continue;
        };
        let created = rustix::fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755));
        made.push(name);
        dir = open(&made)?;
        match created {
            Ok(()) => own(&dir, owner)?,
            Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(dir)
}

fn own(file: &OwnedFd, (uid, gid): (u32, u32)) -> io::Result<()> {
    let (uid, gid) = (rustix::fs::Uid::from_raw(uid), rustix::fs::Gid::from_raw(gid));
    Ok(rustix::fs::fchown(file, Some(uid), Some(gid))?)
}

/// Returns a detached read-only mount of a file.
pub(crate) fn protected(file: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, file, flags)?;
    os::mount_readonly(copy.as_fd(), false)?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_cannot_escape_the_rootfs() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).expect("a directory");
        fs::write(dir.path().join("secret"), "host").expect("a file");
        std::os::unix::fs::symlink("../../secret", root.join("etc/passwd")).expect("a link");
        assert_eq!(read_in(&root, "etc/passwd").expect("no error"), None);
        fs::write(root.join("secret"), "image").expect("a file");
        assert_eq!(
            read_in(&root, "etc/passwd").expect("no error").as_deref(),
            Some("image")
        );
        assert_eq!(read_in(&root, "etc").expect("no error"), None);

        std::os::unix::fs::symlink("/", root.join("up")).expect("a link");
        create_dir_in(&root, "/up/srv/data", (0, 0)).expect("a directory");
        assert!(root.join("srv/data").is_dir());
        assert_eq!(
            resolve_in(&root, "/up/srv").expect("a path"),
            root.canonicalize().expect("a path").join("srv")
        );
    }

    #[test]
    fn missing_mount_points_are_created() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        std::os::unix::fs::symlink("../run/nothing", root.join("link")).expect("a link");
        fs::write(root.join("there"), "as it was").expect("a file");
        for (path, is_dir) in [
            ("/etc/hosts", false),
            ("/link", false),
            ("/there", false),
            ("/srv/data", true),
        ] {
            create_target_in(root, path, is_dir, (0, 0)).expect("a target");
            let made = fs::symlink_metadata(root.join(&path[1..])).expect("a target");
            assert_eq!((made.is_dir(), made.is_file()), (is_dir, !is_dir), "{path}");
        }
        assert_eq!(fs::read_to_string(root.join("there")).expect("a file"), "as it was");
    }
}

//! Host-side mounts: the overlayfs rootfs of containers, idmapped mounts, `/dev/shm`, and safe path resolution in a
//! rootfs.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Component, Path, PathBuf};

use foundation::{input, mountinfo};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use crate::os;
use crate::spec::DeviceNode;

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
    Ok(containing(path)?.is_some_and(|mount| mount.is_shared))
}

/// Returns the mount that contains `path`.
pub(crate) fn containing(path: &Path) -> io::Result<Option<mountinfo::Mount>> {
    let path = fs::canonicalize(path)?;
    let mounts = mountinfo::read()?;
    let around = mounts.into_iter().filter(|mount| path.starts_with(&mount.point));
    // Among mounts on the same mount point, the last one is on top.
    Ok(around.max_by_key(|mount| mount.point.components().count()))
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
    // Check the type first: merely opening a device can have an effect on the host.
    let file = match open_in(open_root(root)?, path, OFlags::PATH) {
        Ok(file) => fs::File::from(file),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if !file.metadata()?.is_file() {
        return Ok(None);
    }
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = fs::File::from(rustix::fs::open(descriptor_path(&file), flags, Mode::empty())?);
    let text = input::read_from(&mut file, IMAGE_FILE_BYTES_MAX)?;
    Ok(Some(String::from_utf8_lossy(&text).into_owned()))
}

/// Resolves a path in a rootfs to its host path.
pub(crate) fn resolve_in(root: &Path, path: &str) -> io::Result<PathBuf> {
    let opened = open_in(fs::File::open(root)?, path, OFlags::PATH)?;
    fs::read_link(descriptor_path(&opened))
}

fn descriptor_path(file: &impl std::os::fd::AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Opens a rootfs or a volume. Fails for a volume that is no directory, without opening it.
fn open_root(root: &Path) -> rustix::io::Result<OwnedFd> {
    rustix::fs::open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Returns the content of a symlink in a rootfs, or `None` if the path is no readable symlink.
pub(crate) fn read_link_in(root: &Path, path: &Path) -> Option<PathBuf> {
    let link = open_in(open_root(root).ok()?, path, OFlags::PATH | OFlags::NOFOLLOW).ok()?;
    let content = rustix::fs::readlinkat(&link, "", Vec::<u8>::new()).ok()?;
    Some(std::ffi::OsString::from_vec(content.into_bytes()).into())
}

/// Creates a directory and its parents in a rootfs. New directories are owned by `owner`.
pub(crate) fn create_dir_in(root: &Path, path: &Path, owner: (u32, u32)) -> io::Result<()> {
    open_dir_in(&open_root(root)?, path, owner).map(drop)
}

/// Opens an existing mount point in a rootfs.
pub(crate) fn open_target_in(root: &Path, path: &Path) -> io::Result<OwnedFd> {
    Ok(open_in(open_root(root)?, path, OFlags::PATH)?)
}

/// Opens a mount point in a rootfs. A missing one is created, as a directory or an empty file.
pub(crate) fn create_target_in(root: &Path, path: &Path, is_dir: bool, owner: (u32, u32)) -> io::Result<OwnedFd> {
    let root = open_root(root)?;
    let open = || open_in(&root, path, OFlags::PATH | OFlags::NOFOLLOW);
    match open() {
        Err(rustix::io::Errno::NOENT) if is_dir => open_dir_in(&root, path, owner),
        Err(rustix::io::Errno::NOENT) => {
            let dir = open_dir_in(&root, path.parent().unwrap_or(Path::new("/")), owner)?;
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match rustix::fs::openat(
                &dir,
                path.file_name().unwrap_or_default(),
                flags,
                Mode::from_raw_mode(0o644),
            ) {
                Ok(file) => own(&file, owner)?,
                // Another container with the same volume was faster.
                Err(rustix::io::Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
            Ok(open()?)
        }
        opened => Ok(opened?),
    }
}

/// Creates a copy of a host's device node in a rootfs or a volume. An existing file stays, as with runc.
pub(crate) fn create_device_in(root: &Path, path: &Path, node: &DeviceNode) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(());
    };
    let dir = open_dir_in(&open_root(root)?, parent, (0, 0))?;
    let device = rustix::fs::stat(node.source.as_str())?;
    let kind = rustix::fs::FileType::from_raw_mode(device.st_mode);
    match rustix::fs::mknodat(&dir, name, kind, Mode::empty(), device.st_rdev) {
        Err(rustix::io::Errno::EXIST) => return Ok(()),
        created => created?,
    }
    // A running container with the same volume may have replaced the node.
    let created = open_in(&dir, name, OFlags::PATH | OFlags::NOFOLLOW)?;
    if rustix::fs::fstat(&created)?.st_rdev != device.st_rdev {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    std::os::unix::fs::chown(descriptor_path(&created), Some(node.uid), Some(node.gid))?;
    Ok(rustix::fs::chmod(
        descriptor_path(&created),
        Mode::from_raw_mode(node.mode),
    )?)
}

fn open_dir_in(root: &OwnedFd, path: &Path, owner: (u32, u32)) -> io::Result<OwnedFd> {
    let open = |path: &Path| open_in(root, path, OFlags::PATH | OFlags::DIRECTORY);
    let mut made = PathBuf::from("/");
    let mut dir = open(&made)?;
    for part in path.components().filter(|part| *part != Component::RootDir) {
        let name = part.as_os_str();
        let created = rustix::fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755));
        made.push(name);
        // A failed `mkdir` tells more than the missing directory.
        let cause = created.err().filter(|error| *error != rustix::io::Errno::EXIST);
        dir = open(&made).map_err(|error| cause.unwrap_or(error))?;
        if created.is_ok() {
            own(&dir, owner)?;
        }
    }
    Ok(dir)
}

fn own(file: &OwnedFd, (uid, gid): (u32, u32)) -> io::Result<()> {
    use rustix::io::Errno;
    let (uid, gid) = (rustix::fs::Uid::from_raw(uid), rustix::fs::Gid::from_raw(gid));
    match rustix::fs::chownat(file, "", Some(uid), Some(gid), rustix::fs::AtFlags::EMPTY_PATH) {
        // Some volumes choose the owner themselves, such as NFS with `root_squash`, SMB and FUSE.
        Err(Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(()),
        owned => Ok(owned?),
    }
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
        create_dir_in(&root, Path::new("/up/srv/data"), (0, 0)).expect("a directory");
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
        fs::write(root.join("there"), "as it was").expect("a file");
        for (path, is_dir) in [
            ("/etc/hosts", false),
            ("/var/../file", false),
            ("/there", false),
            ("/srv/data", true),
        ] {
            create_target_in(root, Path::new(path), is_dir, (0, 0)).expect("a target");
            let made = fs::symlink_metadata(root.join(&path[1..])).expect("a target");
            assert_eq!((made.is_dir(), made.is_file()), (is_dir, !is_dir), "{path}");
        }
        assert_eq!(fs::read_to_string(root.join("there")).expect("a file"), "as it was");
    }

    #[test]
    fn oversized_image_file_is_refused_instead_of_truncated() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = fs::File::create(dir.path().join("passwd")).expect("a file");
        file.set_len(IMAGE_FILE_BYTES_MAX + 1).expect("a sparse file");
        let error = read_in(dir.path(), "/passwd").expect_err("a refusal");
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}

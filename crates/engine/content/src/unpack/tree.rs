//! Writer of a layer's directory tree in overlayfs format, including whiteouts and opaque directories.
//!
//! No path can escape the layer's directory: the kernel resolves each one with that directory as the root (`openat2`
//! with `RESOLVE_IN_ROOT`), and the last component is never followed. A layer that attempts an escape is rejected
//! anyway.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, Dev, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use super::archive::{EntryKind, TarEntry, lossy};
use super::names::{NameKind, classify, clean, split};
use super::writeback::Writeback;

/// Maximum directory depth. Removing a tree needs one open descriptor per level.
const DEPTH_MAX: usize = 256;
/// Maximum total number of components in the symlink targets on one path.
const LINKED_NAMES_MAX: usize = 256;
/// Maximum memory for the paths of directories whose attributes are set at the end.
const NAMES_BYTES_MAX: usize = 64 << 20;
/// Size of the copy buffer.
const BUFFER_BYTES: usize = 128 << 10;
/// Number of bytes written between checks of the free disk space.
const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// Leading bytes of each file that stay in the page cache for the container about to start. Executables fit; models and
/// databases do not.
const CACHED_BYTES: u64 = 128 << 20;
/// Character devices that every container has anyway. Other device nodes add nothing for privileged containers,
/// and would give the rest too much access.
const HARMLESS_DEVICES: [(u32, u32); 7] = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2)];

/// Writes the entries of one layer into a directory.
pub(crate) struct LayerWriter {
    root: OwnedFd,
    root_path: PathBuf,
    /// The lower layers, topmost first.
    below: Vec<OwnedFd>,
    opaque: &'static str,
    reserve_bytes: u64,
    /// The most recently used directory. Archives list files directory by directory.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// Directory timestamps, applied at the end because creating a file changes its directory's mtime.
    times: Vec<(Vec<u8>, Timestamps)>,
    /// Implicit parent directories, which have no entry in the archive. They inherit their attributes at the end,
    /// because an opaque whiteout may still follow.
    implicit_dirs: BTreeSet<Vec<u8>>,
    names_bytes: usize,
    unchecked_bytes: u64,
    buffer: Box<[u8]>,
    bytes: u64,
    inodes: u64,
    /// Path of the first skipped device node, and the number skipped.
    skipped_devices: Option<(String, u64)>,
}

impl LayerWriter {
    /// Creates a writer for the empty directory `root`. Writing fails if less than `reserve_bytes` is free.
    pub(crate) fn new(root: &Path, below: &[PathBuf], userxattr: bool, reserve_bytes: u64) -> io::Result<LayerWriter> {
        let open = |path: &Path| -> io::Result<OwnedFd> { Ok(File::open(path)?.into()) };
        let root_fd = open(root)?;
        rustix::fs::fchmod(&root_fd, Mode::from_raw_mode(0o755))?;
        Ok(LayerWriter {
            // The canonical path, which prefixes the `/proc/self/fd` links of everything inside.
            root_path: fs::read_link(format!("/proc/self/fd/{}", root_fd.as_raw_fd()))?,
            root: root_fd,
            below: below.iter().map(|path| open(path)).collect::<io::Result<_>>()?,
            opaque: opaque_name(userxattr),
            reserve_bytes,
            last: None,
            times: Vec::new(),
            implicit_dirs: BTreeSet::new(),
            names_bytes: 0,
            unchecked_bytes: SPACE_CHECK_BYTES,
            buffer: vec![0; BUFFER_BYTES].into(),
            bytes: 0,
            skipped_devices: None,
            inodes: 1,
        })
    }

    /// Unpacks one tar entry.
    pub(crate) fn add(&mut self, entry: &TarEntry, content: &mut dyn Read) -> io::Result<()> {
        self.place(entry, content)
            .map_err(|error| io::Error::new(error.kind(), format!("{:?}: {error}", lossy(&entry.path))))
    }

    /// Applies the deferred directory attributes, and returns the bytes and inodes that the layer uses.
    pub(crate) fn finish(mut self) -> io::Result<(u64, u64)> {
        if let Some((first, count)) = &self.skipped_devices {
            tracing::warn!(
                first,
                count,
                "skipped device nodes in image layer; use a device plugin or a hostPath volume instead"
            );
        }
        for path in std::mem::take(&mut self.implicit_dirs) {
            // A later entry may have replaced the directory.
            if let Ok(folder) = open_in(&self.root, &path)
                && !self.is_hidden_below(&self.root, &path)
            {
                self.inherit(&folder, &path)?;
            }
        }
        for (path, times) in &self.times {
            // If a later entry replaced the directory, the replacement keeps its own timestamps.
            if let Ok(folder) = open_in(&self.root, path) {
                rustix::fs::futimens(&folder, times)?;
            }
        }
        Ok((self.bytes, self.inodes))
    }

    fn place(&mut self, entry: &TarEntry, content: &mut dyn Read) -> io::Result<()> {
        let path = checked_path(entry)?;
        let (folder, name) = split(&path);
        if name.is_empty() {
            // A container's root takes its attributes from the overlay's upper directory.
            return Ok(());
        }
        let name_kind = classify(name);
        if matches!(name_kind, NameKind::Meta) {
            return Ok(());
        }
        let folder_path = folder;
        let folder = self.folder(folder)?;
        match name_kind {
            NameKind::Opaque => return self.make_opaque(&folder),
            NameKind::Whiteout(hidden) => return self.hide(&folder, &[folder_path, hidden].join(&b'/'), hidden),
            _ => {}
        }
        match &entry.kind {
            EntryKind::Directory => self.add_folder(&folder, &path, name, entry),
            EntryKind::File => self.add_file(&folder, name, entry, content),
            EntryKind::Symlink(target) => {
                self.clear(&folder, name)?;
                rustix::fs::symlinkat(target, &folder, name)?;
                self.inodes += 1;
                self.own(&folder, name, entry)
            }
            EntryKind::HardLink(target) => {
                self.add_link(&folder, &path, name, target)?;
                self.amend_link(&folder, name, entry)
            }
            EntryKind::Fifo => self.add_node(&folder, name, entry, FileType::Fifo, 0),
            EntryKind::CharDevice(0, 0) => {
                self.clear(&folder, name)?;
                self.hide(&folder, &path, name)
            }
            EntryKind::CharDevice(major, minor) if HARMLESS_DEVICES.contains(&(*major, *minor)) => {
                let device = rustix::fs::makedev(*major, *minor);
                self.add_node(&folder, name, entry, FileType::CharacterDevice, device)
            }
            EntryKind::CharDevice(..) | EntryKind::BlockDevice(..) => {
                self.skipped_devices.get_or_insert_with(|| (lossy(&path), 0)).1 += 1;
                self.clear(&folder, name)?;
                self.hide(&folder, &path, name)
            }
        }
    }

    fn add_folder(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8], entry: &TarEntry) -> io::Result<()> {
        let found = stat(parent, name)?;
        let replaces = found.as_ref().is_some_and(|found| kind(found) != FileType::Directory);
        if replaces {
            self.clear(parent, name)?;
        }
        if found.is_none() || replaces {
            rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700))?;
            self.inodes += 1;
            self.bytes += 4096;
        }
        let folder = open_at(parent, name)?;
        if replaces {
            // The replaced entry hid the lower layers' directory of this name, which must stay hidden.
            self.make_opaque(&folder)?;
        }
        if !self.implicit_dirs.is_empty() {
            self.implicit_dirs.remove(&self.real_path(&folder)?);
        }
        set_attributes(&folder, entry)?;
        self.time_later(path, times(entry.mtime))
    }

    fn add_file(&mut self, parent: &OwnedFd, name: &[u8], entry: &TarEntry, content: &mut dyn Read) -> io::Result<()> {
        self.clear(parent, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(parent, name, flags, Mode::from_raw_mode(0o600))?);
        self.inodes += 1;
        let mut written = Writeback::keeping(CACHED_BYTES);
        loop {
            let read = match content.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.ensure_free_space(read as u64)?;
            match entry.is_sparse && self.buffer[..read].iter().all(|byte| *byte == 0) {
                true => file.seek_relative(read as i64)?,
                false => file.write_all(&self.buffer[..read])?,
            }
            written.advance(&file, read);
        }
        if entry.is_sparse {
            file.set_len(written.bytes)?;
            self.bytes += file.metadata()?.blocks() * 512;
        } else {
            self.bytes += written.bytes.next_multiple_of(4096);
        }
        set_attributes(&file, entry)?;
        Ok(rustix::fs::futimens(&file, &times(entry.mtime))?)
    }

    fn add_link(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8], target: &[u8]) -> io::Result<()> {
        let target = clean(target).ok_or_else(|| io::Error::other("hard link target is outside the image"))?;
        if target == path {
            return Ok(());
        }
        let (target_folder, target_name) = split(&target);
        let missing = |error: Errno| match error {
            Errno::NOENT | Errno::NOTDIR => {
                io::Error::other(format!("hard link target {:?} is not in this layer", lossy(&target)))
            }
            error => error.into(),
        };
        let target_folder = open_in(&self.root, &self.without_links(target_folder)?).map_err(missing)?;
        self.clear(parent, name)?;
        // Without `AT_SYMLINK_FOLLOW`, a symlink is linked itself. The link shares the target's attributes.
        rustix::fs::linkat(&target_folder, target_name, parent, name, AtFlags::empty()).map_err(missing)
    }

    /// Applies a hard link's header to the shared inode, as containerd does, unless the header has no mode.
    fn amend_link(&self, parent: &OwnedFd, name: &[u8], entry: &TarEntry) -> io::Result<()> {
        let Some(found) = stat(parent, name)?.filter(|_| entry.mode != 0) else {
            return Ok(());
        };
        if kind(&found) != FileType::RegularFile {
            return self.own(parent, name, entry);
        }
        let file = open_file_in(parent, name)?;
        // A needless chown would clear the file's capabilities.
        match (found.st_uid, found.st_gid) == (entry.uid, entry.gid) {
            true => set_xattrs_and_mode(&file, entry)?,
            false => set_attributes(&file, entry)?,
        }
        Ok(rustix::fs::futimens(&file, &times(entry.mtime))?)
    }

    fn add_node(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        entry: &TarEntry,
        kind: FileType,
        device: Dev,
    ) -> io::Result<()> {
        self.clear(parent, name)?;
        match rustix::fs::mknodat(parent, name, kind, Mode::from_raw_mode(0o600), device) {
            // Devices cannot be created in a user namespace. The runtime mounts the necessary ones anyway.
            Err(Errno::PERM) if kind != FileType::Fifo => return Ok(()),
            made => made?,
        }
        self.inodes += 1;
        self.own(parent, name, entry)?;
        // This is the only writer, so the name is still the new node and not a symlink that chmod would follow.
        Ok(rustix::fs::chmodat(
            parent,
            name,
            Mode::from_raw_mode(entry.mode),
            AtFlags::empty(),
        )?)
    }

    /// Sets the owner and timestamps of a symlink or special file, which cannot be opened.
    fn own(&self, parent: &OwnedFd, name: &[u8], entry: &TarEntry) -> io::Result<()> {
        let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
        rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(owner_error(entry))?;
        Ok(rustix::fs::utimensat(
            parent,
            name,
            &times(entry.mtime),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Applies a whiteout: hides the lower layers' content at `path`, and keeps this layer's own.
    fn hide(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8]) -> io::Result<()> {
        match stat(parent, name)? {
            // A whiteout with nothing to hide could be visible in the container.
            None if self.is_hidden_below(&self.root, path) || self.layer_with(path).is_none() => Ok(()),
            None => {
                rustix::fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), 0)?;
                self.inodes += 1;
                Ok(())
            }
            Some(found) if kind(&found) == FileType::Directory => self.make_opaque(&open_at(parent, name)?),
            Some(_) => Ok(()),
        }
    }

    fn make_opaque(&self, folder: &OwnedFd) -> io::Result<()> {
        Ok(rustix::fs::fsetxattr(folder, self.opaque, b"y", XattrFlags::empty())?)
    }

    /// Removes any existing entry called `name`, to make way for a new one.
    fn clear(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        let Some(found) = stat(parent, name)? else {
            return Ok(());
        };
        // The entry may be on the path of the cached directory.
        self.last = None;
        if kind(&found) != FileType::Directory {
            return Ok(rustix::fs::unlinkat(parent, name, AtFlags::empty())?);
        }
        fs::remove_dir_all(Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(OsStr::from_bytes(name)))
    }

    /// Opens the directory at `path`, and creates it if it is missing.
    fn folder(&mut self, path: &[u8]) -> io::Result<Rc<OwnedFd>> {
        if let Some((last, folder)) = &self.last
            && last == path
        {
            return Ok(folder.clone());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let folder = match resolve(&self.root, path, flags, ResolveFlags::NO_SYMLINKS) {
            Err(Errno::NOENT | Errno::NOTDIR) => self.make_folders(path)?,
            Err(Errno::LOOP) => self.make_folders(&self.without_links(path)?)?,
            opened => opened?,
        };
        if self.real_path(&folder)?.split(|byte| *byte == b'/').count() > DEPTH_MAX {
            return Err(io::Error::other(format!(
                "path is more than {DEPTH_MAX} directories deep"
            )));
        }
        let folder = Rc::new(folder);
        self.last = Some((path.to_vec(), folder.clone()));
        Ok(folder)
    }

    /// Returns the path of an open directory within the layer, with symlinks resolved.
    fn real_path(&self, folder: &OwnedFd) -> io::Result<Vec<u8>> {
        let path = fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd()))?;
        let within = path.strip_prefix(&self.root_path).map_err(io::Error::other)?;
        Ok(within.as_os_str().as_bytes().to_vec())
    }

    /// Resolves this layer's symlinks in a directory path, as a container would.
    ///
    /// Fails if a link climbs above the root, or is absolute and names a directory that the image does not have, which
    /// suggests a host path. `var/run -> /run` is allowed.
    fn without_links(&self, path: &[u8]) -> io::Result<Vec<u8>> {
        let names = |path: &[u8], link: Option<Rc<Link>>| -> Vec<_> {
            let names = path
                .rsplit(|byte| *byte == b'/')
                .filter(|name| !matches!(*name, b"" | b"."));
            names.map(|name| (name.to_vec(), link.clone())).collect()
        };
        let (mut ahead, mut reached, mut linked) = (names(path, None), Vec::new(), 0);
        while let Some((name, link)) = ahead.pop() {
            let escape = || link.as_ref().map_or_else(|| Errno::XDEV.into(), |link| link.escape());
            let next = clean(&[&reached[..], &name].join(&b'/')).ok_or_else(escape)?;
            let found = match open_path_in(&self.root, &next) {
                Err(Errno::NOENT | Errno::NOTDIR) => None,
                opened => Some(opened?),
            };
            let kind = found.as_ref().map(rustix::fs::fstat).transpose()?.as_ref().map(kind);
            if let (Some(found), Some(FileType::Symlink)) = (found, kind) {
                let target = rustix::fs::readlinkat(found, "", Vec::new())?.into_bytes();
                if target.starts_with(b"/") {
                    reached.clear();
                }
                let more = names(&target.clone(), Some(Rc::new(Link { path: next, target })));
                linked += more.len().max(1);
                if linked > LINKED_NAMES_MAX {
                    return Err(Errno::LOOP.into());
                }
                ahead.extend(more);
                continue;
            }
            let is_in_image = || match kind {
                Some(kind) => kind == FileType::Directory,
                None => !self.is_hidden_below(&self.root, &next) && self.layer_with(&next).is_some(),
            };
            if link.as_ref().is_some_and(|link| link.target.starts_with(b"/")) && !is_in_image() {
                return Err(escape());
            }
            reached = next;
        }
        Ok(reached)
    }

    /// Creates the missing implicit directories along a path that has no symlinks.
    fn make_folders(&mut self, path: &[u8]) -> io::Result<OwnedFd> {
        let mut parent = open_in(&self.root, b"")?;
        let ends = path
            .iter()
            .enumerate()
            .filter(|(_, byte)| **byte == b'/')
            .map(|(at, _)| at);
        for end in ends.chain([path.len()]) {
            let (path, name) = (&path[..end], split(&path[..end]).1);
            parent = match open_in(&self.root, path) {
                Err(Errno::NOENT | Errno::NOTDIR) => self.make_folder(&parent, name)?,
                opened => opened?,
            };
        }
        Ok(parent)
    }

    fn make_folder(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
        let found = stat(parent, name)?;
        let was_hidden = found.as_ref().is_some_and(is_whiteout);
        match found {
            None => {}
            Some(_) if was_hidden => self.clear(parent, name)?,
            Some(_) => return Err(Errno::NOTDIR.into()),
        }
        rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))?;
        self.inodes += 1;
        self.bytes += 4096;
        let folder = open_at(parent, name)?;
        rustix::fs::fchmod(&folder, Mode::from_raw_mode(0o755))?;
        if was_hidden {
            self.make_opaque(&folder)?;
        } else {
            let path = self.real_path(&folder)?;
            self.remember(path.len())?;
            self.implicit_dirs.insert(path);
        }
        Ok(folder)
    }

    /// Copies a directory's attributes from the lower layers, because overlayfs shows only those of the topmost
    /// directory.
    fn inherit(&mut self, folder: &OwnedFd, path: &[u8]) -> io::Result<()> {
        let Some(Ok(original)) = self.layer_with(path).map(|layer| open_in(layer, path)) else {
            return Ok(());
        };
        let found = rustix::fs::fstat(&original)?;
        rustix::fs::fchown(
            folder,
            Some(Uid::from_raw(found.st_uid)),
            Some(Gid::from_raw(found.st_gid)),
        )?;
        let mut names = vec![0; 64 << 10];
        let length = rustix::fs::flistxattr(&original, &mut names[..]).unwrap_or(0);
        for name in names[..length]
            .split(|byte| *byte == 0)
            .filter(|name| is_wanted_xattr(name))
        {
            let mut value = vec![0; 64 << 10];
            let length = rustix::fs::fgetxattr(&original, name, &mut value[..])?;
            set_xattr(folder, name, &value[..length])?;
        }
        rustix::fs::fchmod(folder, Mode::from_raw_mode(found.st_mode))?;
        self.time_later(path, times((found.st_mtime, found.st_mtime_nsec as u32)))
    }

    /// Returns the topmost lower layer in which `path` exists and is not hidden.
    fn layer_with(&self, path: &[u8]) -> Option<&OwnedFd> {
        for layer in &self.below {
            match open_path_in(layer, path).and_then(rustix::fs::fstat) {
                Ok(found) => return (!is_whiteout(&found)).then_some(layer),
                Err(Errno::NOENT) if !self.is_hidden_below(layer, path) => {}
                Err(_) => return None,
            }
        }
        None
    }

    /// Returns true if `layer` has an opaque ancestor directory of `path`.
    fn is_hidden_below(&self, layer: &OwnedFd, path: &[u8]) -> bool {
        let ends = path
            .iter()
            .enumerate()
            .filter(|(_, byte)| **byte == b'/')
            .map(|(at, _)| at);
        let mut folders = ends.map_while(|end| open_in(layer, &path[..end]).ok());
        folders.any(|folder| matches!(rustix::fs::fgetxattr(folder, self.opaque, &mut [0; 1][..]), Ok(1)))
    }

    fn time_later(&mut self, path: &[u8], times: Timestamps) -> io::Result<()> {
        self.remember(path.len())?;
        self.times.push((path.to_vec(), times));
        Ok(())
    }

    /// Accounts for the memory of a path that is kept until the end.
    fn remember(&mut self, length: usize) -> io::Result<()> {
        self.names_bytes += length + size_of::<(Vec<u8>, Timestamps)>();
        match self.names_bytes > NAMES_BYTES_MAX {
            true => Err(io::Error::other("the layer has too many directories")),
            false => Ok(()),
        }
    }

    fn ensure_free_space(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < SPACE_CHECK_BYTES {
            return Ok(());
        }
        self.unchecked_bytes = 0;
        check_free_space(&self.root, self.reserve_bytes)
    }
}

/// A symlink encountered while resolving a directory path.
struct Link {
    path: Vec<u8>,
    target: Vec<u8>,
}

impl Link {
    fn escape(&self) -> io::Error {
        io::Error::other(format!(
            "path escapes the image root through the symbolic link {:?} to {:?}",
            lossy(&self.path),
            lossy(&self.target)
        ))
    }
}

/// Returns the clean path of an entry, after the checks that do not depend on other entries.
pub(super) fn checked_path(entry: &TarEntry) -> io::Result<Vec<u8>> {
    let path = clean(&entry.path).ok_or_else(|| io::Error::other("path escapes the image root"))?;
    let is_harmful = match entry.kind {
        EntryKind::CharDevice(0, 0) => false,
        EntryKind::CharDevice(major, minor) => !HARMLESS_DEVICES.contains(&(major, minor)),
        EntryKind::BlockDevice(..) => true,
        _ => false,
    };
    match classify(split(&path).1) {
        _ if path.is_empty() => {}
        NameKind::Invalid => return Err(io::Error::other("invalid whiteout name")),
        NameKind::Meta | NameKind::Opaque | NameKind::Whiteout(_) => {}
        _ if is_harmful && !is_in_dev_dir(&path) => {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "device nodes are not allowed: remove it from the image, and use a device plugin or a hostPath volume",
            ));
        }
        _ => {}
    }
    Ok(path)
}

/// Returns true if this process can give files any owner, which it tries on the scratch directory `probe`. Root of a
/// user namespace with one ID cannot.
pub(crate) fn can_set_owners(probe: &Path) -> bool {
    rustix::process::geteuid().is_root() && std::os::unix::fs::chown(probe, Some(1), Some(1)).is_ok()
}

/// Fails if the file system of `folder` has less than `bytes` free.
pub(crate) fn check_free_space(folder: impl AsFd, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(folder)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    match free < bytes {
        true => Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!("{} MiB required, {} MiB available", bytes.div_ceil(1 << 20), free >> 20),
        )),
        false => Ok(()),
    }
}

/// Returns true if overlayfs needs the `userxattr` option, to read its markers from `user.*` attributes. Setting
/// `trusted.*` attributes requires root in the initial user namespace.
pub(crate) fn needs_userxattr(folder: &Path) -> bool {
    const PROBE: &str = "trusted.engenho.probe";
    let set = rustix::fs::setxattr(folder, PROBE, b"", XattrFlags::empty());
    let _ = rustix::fs::removexattr(folder, PROBE);
    matches!(set, Err(Errno::PERM))
}

fn opaque_name(userxattr: bool) -> &'static str {
    match userxattr {
        true => "user.overlay.opaque",
        false => "trusted.overlay.opaque",
    }
}

/// Opens a directory under `root`. Symlinks and `..` are confined to `root`.
fn open_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd, Errno> {
    resolve(root, path, OFlags::RDONLY | OFlags::DIRECTORY, ResolveFlags::empty())
}

/// Opens a regular file under `root` for reading.
pub(crate) fn open_file_in(root: &OwnedFd, path: &[u8]) -> io::Result<File> {
    // `O_NONBLOCK` avoids waiting for a writer if the file is a FIFO.
    let file = File::from(resolve(
        root,
        path,
        OFlags::RDONLY | OFlags::NONBLOCK,
        ResolveFlags::empty(),
    )?);
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file")),
    }
}

/// Opens any entry under `root` with `O_PATH`, without following symlinks, as an overlayfs lookup does.
fn open_path_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    resolve(root, path, flags, ResolveFlags::NO_SYMLINKS)
}

fn resolve(root: &OwnedFd, path: &[u8], flags: OFlags, how: ResolveFlags) -> Result<OwnedFd, Errno> {
    let path = if path.is_empty() { b"." } else { path };
    let how = how | ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    loop {
        match rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), how) {
            // A concurrent rename or mount anywhere on the host makes the kernel require a retry.
            Err(Errno::AGAIN) => std::thread::yield_now(),
            Err(Errno::NOSYS) => {
                tracing::error!(
                    "openat2 is unavailable; unpacking images requires Linux 5.6 or later and no seccomp filter that \
                     blocks it"
                );
                return Err(Errno::NOSYS);
            }
            opened => return opened,
        }
    }
}

/// Opens a direct subdirectory without following a symlink.
fn open_at(parent: &OwnedFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty())
}

fn stat(parent: &OwnedFd, name: &[u8]) -> io::Result<Option<Stat>> {
    match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns true for a path under a `dev` or `udev` directory at any depth, where OS installers leave dozens of device
/// nodes.
fn is_in_dev_dir(path: &[u8]) -> bool {
    let mut folders = path.rsplit(|byte| *byte == b'/').skip(1);
    folders.any(|name| matches!(name, b"dev" | b"udev"))
}

fn kind(found: &Stat) -> FileType {
    FileType::from_raw_mode(found.st_mode)
}

fn is_whiteout(found: &Stat) -> bool {
    kind(found) == FileType::CharacterDevice && found.st_rdev == 0
}

fn times((secs, nanos): (i64, u32)) -> Timestamps {
    // As in containerd, a time before 1970 or after 2262 becomes 1970.
    let is_valid = (0..=i64::MAX / 1_000_000_000).contains(&secs);
    let (secs, nanos) = if is_valid { (secs, nanos) } else { (0, 0) };
    let time = Timespec {
        tv_sec: secs,
        tv_nsec: nanos.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

/// Sets owner, xattrs and mode. The owner comes first, because chown clears file capabilities and setuid.
fn set_attributes(file: impl AsFd + Copy, entry: &TarEntry) -> io::Result<()> {
    rustix::fs::fchown(file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))
        .map_err(owner_error(entry))?;
    set_xattrs_and_mode(file, entry)
}

/// Explains chown's EINVAL, which means that this process is in a user namespace without the ID.
fn owner_error(entry: &TarEntry) -> impl FnOnce(Errno) -> io::Error {
    let (uid, gid) = (entry.uid, entry.gid);
    move |error| match error {
        Errno::INVAL => io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "owner {uid}:{gid} does not exist in this node's user namespace: extend the ID map of its container"
            ),
        ),
        error => error.into(),
    }
}

fn set_xattrs_and_mode(file: impl AsFd + Copy, entry: &TarEntry) -> io::Result<()> {
    for (name, value) in entry.xattrs.iter().filter(|(name, _)| is_wanted_xattr(name)) {
        set_xattr(file, name, value)?;
    }
    Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(entry.mode))?)
}

/// Returns true for the extended attributes that an image may set. overlayfs attributes would affect other layers, and
/// security labels belong to the host.
fn is_wanted_xattr(name: &[u8]) -> bool {
    let plain = [
        &b"security.capability"[..],
        b"system.posix_acl_access",
        b"system.posix_acl_default",
    ];
    plain.contains(&name) || name.starts_with(b"user.") && !name.starts_with(b"user.overlay.")
}

fn set_xattr(file: impl AsFd, name: &[u8], value: &[u8]) -> io::Result<()> {
    match rustix::fs::fsetxattr(file, name, value, XattrFlags::empty()) {
        Err(error @ (Errno::NOTSUP | Errno::PERM)) => {
            tracing::debug!(
                name = %lossy(name),
                %error,
                "failed to set extended attribute of an image file; skipping it"
            );
            Ok(())
        }
        set => Ok(set?),
    }
}

//! The folder that a layer becomes, in the form that overlayfs wants a lower directory to have.
//!
//! No name in a layer reaches out of that folder: every one is resolved by the kernel as if the folder were the root
//! (`openat2` with `RESOLVE_IN_ROOT`), and the last part of it is never followed. A layer that tries it is refused all the same.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{
    AtFlags, Dev, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use super::archive::{Kind, Member, lossy};
use super::behind::Passage;
use super::names::{Name, clean, meaning, split};

/// Most folders within each other. Removing a tree takes an open file for each.
const DEPTH_MAX: usize = 256;
/// Most names that the symbolic links on one path may have together.
const LINKED_NAMES_MAX: usize = 256;
/// Most bytes of names of folders whose attributes are set at the end.
const NAMES_BYTES_MAX: usize = 64 << 20;
/// Bytes that are copied at once.
const BUFFER_BYTES: usize = 128 << 10;
/// After how many written bytes the free space is looked at again.
const ROOM_EVERY_BYTES: u64 = 64 << 20;

/// So much of a file stays in memory for the container that is about to start: programs do, models and databases do not.
const CACHED_BYTES: u64 = 128 << 20;
/// Devices that every container has anyway. Others give nothing to those that may use them, and too much to the rest.
const HARMLESS_DEVICES: [(u32, u32); 7] = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2)];

/// A layer while it is being unpacked.
pub(crate) struct Tree {
    root: OwnedFd,
    root_path: PathBuf,
    /// The layers below, topmost first.
    below: Vec<OwnedFd>,
    opaque: &'static str,
    reserve_bytes: u64,
    /// The folder that was used last: files come folder by folder.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// Making a file changes the time of its folder, so these come at the end.
    times: Vec<(Vec<u8>, Timestamps)>,
    /// Folders that the layer uses but doesn't describe. Marks that hide those of the layers below may still come.
    undescribed: BTreeSet<Vec<u8>>,
    names_bytes: usize,
    unchecked_bytes: u64,
    buffer: Box<[u8]>,
    bytes: u64,
    inodes: u64,
    /// The first of them, and how many there are.
    devices_left_out: Option<(String, u64)>,
}

impl Tree {
    /// Begins in an empty folder. `reserve_bytes` stay free on the disk.
    pub(crate) fn new(root: &Path, below: &[PathBuf], userxattr: bool, reserve_bytes: u64) -> io::Result<Tree> {
        let open = |path: &Path| -> io::Result<OwnedFd> { Ok(File::open(path)?.into()) };
        let root_fd = open(root)?;
        rustix::fs::fchmod(&root_fd, Mode::from_raw_mode(0o755))?;
        Ok(Tree {
            // As the kernel will name what is in it.
            root_path: fs::read_link(format!("/proc/self/fd/{}", root_fd.as_raw_fd()))?,
            root: root_fd,
            below: below.iter().map(|path| open(path)).collect::<io::Result<_>>()?,
            opaque: opaque_name(userxattr),
            reserve_bytes,
            last: None,
            times: Vec::new(),
            undescribed: BTreeSet::new(),
            names_bytes: 0,
            unchecked_bytes: ROOM_EVERY_BYTES,
            buffer: vec![0; BUFFER_BYTES].into(),
            bytes: 0,
            devices_left_out: None,
            inodes: 1,
        })
    }

    /// Adds one member of the layer's archive.
    pub(crate) fn add(&mut self, member: &Member, content: &mut dyn Read) -> io::Result<()> {
        self.place(member, content)
            .map_err(|error| io::Error::new(error.kind(), format!("{:?}: {error}", lossy(&member.path))))
    }

    /// Sets what had to wait, and gives the bytes and inodes that the layer takes.
    pub(crate) fn finish(mut self) -> io::Result<(u64, u64)> {
        if let Some((first, count)) = &self.devices_left_out {
            tracing::warn!(
                first,
                count,
                "devices in a layer are left out: pods get devices from plugins or by hostPath"
            );
        }
        for path in std::mem::take(&mut self.undescribed) {
            // It may have been replaced by something else since.
            if let Ok(folder) = open_in(&self.root, &path)
                && !self.is_hidden_below(&self.root, &path)
            {
                self.inherit(&folder, &path)?;
            }
        }
        for (path, times) in &self.times {
            // One that has been replaced since has the times of what it became.
            if let Ok(folder) = open_in(&self.root, path) {
                rustix::fs::futimens(&folder, times)?;
            }
        }
        Ok((self.bytes, self.inodes))
    }

    fn place(&mut self, member: &Member, content: &mut dyn Read) -> io::Result<()> {
        let path = clean(&member.path).ok_or_else(|| io::Error::other("it leads out of the image"))?;
        let (folder, name) = split(&path);
        if name.is_empty() {
            // The root of a container has the attributes of its own, topmost directory.
            return Ok(());
        }
        let meaning = meaning(name);
        match meaning {
            Name::Meta => return Ok(()),
            Name::Wrong => return Err(io::Error::other("it is a mark for nothing")),
            _ => {}
        }
        let folder_path = folder;
        let folder = self.folder(folder)?;
        match meaning {
            Name::Opaque => return self.make_opaque(&folder),
            Name::Whiteout(hidden) => return self.hide(&folder, &[folder_path, hidden].join(&b'/'), hidden),
            _ => {}
        }
        match &member.kind {
            Kind::Folder => self.add_folder(&folder, &path, name, member),
            Kind::File => self.add_file(&folder, name, member, content),
            Kind::Symlink(target) => {
                self.clear(&folder, name)?;
                rustix::fs::symlinkat(target, &folder, name)?;
                self.inodes += 1;
                self.own(&folder, name, member)
            }
            Kind::HardLink(target) => self.add_link(&folder, &path, name, target),
            Kind::Fifo => self.add_node(&folder, name, member, FileType::Fifo, 0),
            Kind::CharDevice(0, 0) => {
                self.clear(&folder, name)?;
                self.hide(&folder, &path, name)
            }
            Kind::CharDevice(major, minor) if HARMLESS_DEVICES.contains(&(*major, *minor)) => {
                let device = rustix::fs::makedev(*major, *minor);
                self.add_node(&folder, name, member, FileType::CharacterDevice, device)
            }
            Kind::CharDevice(..) | Kind::BlockDevice(..) if !is_among_devices(&path) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it is a device: remove it from the image; pods get devices from plugins or by hostPath",
            )),
            Kind::CharDevice(..) | Kind::BlockDevice(..) => {
                self.devices_left_out.get_or_insert_with(|| (lossy(&path), 0)).1 += 1;
                self.clear(&folder, name)?;
                self.hide(&folder, &path, name)
            }
        }
    }

    fn add_folder(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8], member: &Member) -> io::Result<()> {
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
            // What was there hid the folder of that name in the layers below. It has to stay hidden.
            self.make_opaque(&folder)?;
        }
        if !self.undescribed.is_empty() {
            self.undescribed.remove(&self.real_path(&folder)?);
        }
        set_attributes(&folder, member)?;
        self.time_later(path, times(member.mtime))
    }

    fn add_file(&mut self, parent: &OwnedFd, name: &[u8], member: &Member, content: &mut dyn Read) -> io::Result<()> {
        self.clear(parent, name)?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(parent, name, flags, Mode::from_raw_mode(0o600))?);
        self.inodes += 1;
        let mut written = Passage::keeping(CACHED_BYTES);
        loop {
            let read = match content.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.make_sure_of_room(read as u64)?;
            file.write_all(&self.buffer[..read])?;
            written.advance(&file, read);
        }
        self.bytes += written.bytes.next_multiple_of(4096);
        set_attributes(&file, member)?;
        Ok(rustix::fs::futimens(&file, &times(member.mtime))?)
    }

    fn add_link(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8], target: &[u8]) -> io::Result<()> {
        let target = clean(target).ok_or_else(|| io::Error::other("it links to something outside the image"))?;
        if target == path {
            return Ok(());
        }
        let (target_folder, target_name) = split(&target);
        let missing = |error: Errno| match error {
            Errno::NOENT | Errno::NOTDIR => {
                io::Error::other(format!("it links to {:?}, which is not in this layer", lossy(&target)))
            }
            error => error.into(),
        };
        let target_folder = open_in(&self.root, &self.without_links(target_folder)?).map_err(missing)?;
        self.clear(parent, name)?;
        // Without a flag a symbolic link is linked itself. Attributes are those of the first name.
        rustix::fs::linkat(&target_folder, target_name, parent, name, AtFlags::empty()).map_err(missing)
    }

    fn add_node(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
        kind: FileType,
        device: Dev,
    ) -> io::Result<()> {
        self.clear(parent, name)?;
        match rustix::fs::mknodat(parent, name, kind, Mode::from_raw_mode(0o600), device) {
            // In a user namespace nobody may make devices; those that count are mounted anyway.
            Err(Errno::PERM) if kind != FileType::Fifo => return Ok(()),
            made => made?,
        }
        self.inodes += 1;
        self.own(parent, name, member)?;
        // Nobody else writes here, so this is still what was just made, and no link that would be followed.
        Ok(rustix::fs::chmodat(
            parent,
            name,
            Mode::from_raw_mode(member.mode),
            AtFlags::empty(),
        )?)
    }

    /// Owner and times of what cannot be opened.
    fn own(&self, parent: &OwnedFd, name: &[u8], member: &Member) -> io::Result<()> {
        let (uid, gid) = (Uid::from_raw(member.uid), Gid::from_raw(member.gid));
        rustix::fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(rustix::fs::utimensat(
            parent,
            name,
            &times(member.mtime),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Hides what the layers below have at a path. What this layer itself has there stays.
    fn hide(&mut self, parent: &OwnedFd, path: &[u8], name: &[u8]) -> io::Result<()> {
        match stat(parent, name)? {
            // Where nothing is to be hidden, the mark itself could be seen.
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

    /// Removes what has the name of something new.
    fn clear(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        let Some(found) = stat(parent, name)? else {
            return Ok(());
        };
        // It may lie on the way to the folder that is remembered.
        self.last = None;
        if kind(&found) != FileType::Directory {
            return Ok(rustix::fs::unlinkat(parent, name, AtFlags::empty())?);
        }
        fs::remove_dir_all(Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(OsStr::from_bytes(name)))
    }

    /// The folder that something is put in. A missing one is made.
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
            return Err(io::Error::other(format!("it is in more than {DEPTH_MAX} folders")));
        }
        let folder = Rc::new(folder);
        self.last = Some((path.to_vec(), folder.clone()));
        Ok(folder)
    }

    /// Where an open folder is within the layer, links resolved.
    fn real_path(&self, folder: &OwnedFd) -> io::Result<Vec<u8>> {
        let path = fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd()))?;
        let within = path.strip_prefix(&self.root_path).map_err(io::Error::other)?;
        Ok(within.as_os_str().as_bytes().to_vec())
    }

    /// Where the path of a folder leads by the symbolic links of this layer, as a container would follow them.
    ///
    /// It is an escape if a link climbs above the root, or begins at the root and names a folder that the image does not have: that
    /// is one of the machine. `var/run -> /run` is none.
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

    /// Makes folders that the layer uses but doesn't describe, along a path without links.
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
            self.undescribed.insert(path);
        }
        Ok(folder)
    }

    /// Gives a folder the attributes that it has in the layers below: this one hides theirs.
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

    /// The topmost layer below with something at this path, unless one above that hides it.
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

    /// Whether a folder on the way to a path makes a layer hide all that those below it have there.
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

    /// Counts a name that is kept until the end.
    fn remember(&mut self, length: usize) -> io::Result<()> {
        self.names_bytes += length + size_of::<(Vec<u8>, Timestamps)>();
        match self.names_bytes > NAMES_BYTES_MAX {
            true => Err(io::Error::other("the layer has too many folders")),
            false => Ok(()),
        }
    }

    fn make_sure_of_room(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < ROOM_EVERY_BYTES {
            return Ok(());
        }
        self.unchecked_bytes = 0;
        check_room(&self.root, self.reserve_bytes)
    }
}

/// A symbolic link on the way to a folder.
struct Link {
    path: Vec<u8>,
    target: Vec<u8>,
}

impl Link {
    fn escape(&self) -> io::Error {
        io::Error::other(format!(
            "it leads out of the image, by the symbolic link {:?} to {:?}",
            lossy(&self.path),
            lossy(&self.target)
        ))
    }
}

/// An error if the disk of a folder has less than `bytes` free.
pub(crate) fn check_room(folder: impl AsFd, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(folder)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    match free < bytes {
        true => Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!(
                "{} MiB have to be free, {} MiB are",
                bytes.div_ceil(1 << 20),
                free >> 20
            ),
        )),
        false => Ok(()),
    }
}

/// Whether overlayfs has to be told to look for marks in the attributes that anybody may set: `userxattr`. Without the
/// rights of root over the whole machine there are no others.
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

/// Opens a folder by a path below `root`. Links and `..` stay below, too.
fn open_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd, Errno> {
    resolve(root, path, OFlags::RDONLY | OFlags::DIRECTORY, ResolveFlags::empty())
}

/// Opens a file to read it, by a path below `root`.
pub(crate) fn open_file_in(root: &OwnedFd, path: &[u8]) -> io::Result<File> {
    // Without waiting for a writer, if it is a pipe.
    let file = File::from(resolve(
        root,
        path,
        OFlags::RDONLY | OFlags::NONBLOCK,
        ResolveFlags::empty(),
    )?);
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "it is no file")),
    }
}

/// Finds anything by a path below `root` on which no links are, as overlayfs looks for it.
fn open_path_in(root: &OwnedFd, path: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    resolve(root, path, flags, ResolveFlags::NO_SYMLINKS)
}

fn resolve(root: &OwnedFd, path: &[u8], flags: OFlags, how: ResolveFlags) -> Result<OwnedFd, Errno> {
    let path = if path.is_empty() { b"." } else { path };
    let how = how | ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    loop {
        match rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), how) {
            // Something was renamed or mounted meanwhile, anywhere on the machine, and the kernel wants to be sure.
            Err(Errno::AGAIN) => std::thread::yield_now(),
            Err(Errno::NOSYS) => {
                tracing::error!("images need the system call openat2: Linux 5.6 or later, and nothing that forbids it");
                return Err(Errno::NOSYS);
            }
            opened => return opened,
        }
    }
}

/// Opens a folder that is right here, no link.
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

/// Whether it is where installers leave dozens of devices, in an image or in a system within it.
fn is_among_devices(path: &[u8]) -> bool {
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
    let time = Timespec {
        tv_sec: secs,
        tv_nsec: nanos.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

/// Owner first: changing it takes capabilities and setuid away.
fn set_attributes(file: impl AsFd + Copy, member: &Member) -> io::Result<()> {
    rustix::fs::fchown(file, Some(Uid::from_raw(member.uid)), Some(Gid::from_raw(member.gid)))?;
    for (name, value) in member.xattrs.iter().filter(|(name, _)| is_wanted_xattr(name)) {
        set_xattr(file, name, value)?;
    }
    Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(member.mode))?)
}

/// Which extended attributes an image may set. Those of overlayfs would say things about other layers, and labels are
/// the machine's business.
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
            tracing::debug!(name = %lossy(name), %error, "an attribute of a file in an image is left out");
            Ok(())
        }
        set => Ok(set?),
    }
}

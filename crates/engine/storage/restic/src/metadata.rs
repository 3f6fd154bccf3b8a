//! Conversion between inodes and restic's nodes.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use foundation::ordered::Order;
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use serde_json::{Value, json};

use crate::status::{Status, Time};

/// Maximum nesting of directories. Each level takes a file descriptor.
pub(crate) const DEPTH_MAX: usize = 256;

/// Linux's limit for the value of an extended attribute, and for the list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// Prefixes of the attributes that a host's policy or file system gives to files. Another host may refuse them.
const HOST_XATTRS: [&str; 4] = ["security.selinux", "security.evm", "system.nfs4_", "btrfs."];

/// The setuid, setgid and sticky bits, in Linux and in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// The years 2 to 9999. A time that Go cannot parse would make the whole tree unreadable.
const SECONDS_MIN: i64 = -62_104_060_800;
const SECONDS_MAX: i64 = 253_370_764_800;

/// Returns a handle of the inode `name` itself. It follows no link, and does not open a device or a pipe.
pub(crate) fn pin(directory: impl AsFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?.into())
}

/// Returns a handle of the directory at `path`, which must not be a link. `LINK/.` names the link's target.
pub(crate) fn pin_directory(path: &Path) -> io::Result<File> {
    // With a trailing slash, the kernel would follow a link.
    let is_inside = path.as_os_str().as_bytes().ends_with(b"/.");
    let name = if is_inside { path } else { path.components().as_path() };
    let handle = pin(CWD, name.as_os_str())?;
    if !handle.metadata()?.is_dir() {
        return Err(Errno::NOTDIR.into());
    }
    Ok(handle)
}

/// Returns a path that leads to the handle's inode, whatever is renamed meanwhile.
pub(crate) fn path_of(handle: &File) -> PathBuf {
    format!("/proc/self/fd/{}", handle.as_raw_fd()).into()
}

fn timestamp((seconds, nanoseconds): Time) -> Option<Timestamp> {
    Timestamp::new(
        seconds.clamp(SECONDS_MIN, SECONDS_MAX),
        i32::try_from(nanoseconds).ok()?,
    )
    .ok()
}

/// The parts of an inode's description that its status lacks.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Extras {
    /// The target of a symbolic link.
    target: PathBuf,
    xattrs: Vec<Value>,
    has_skipped_xattr: bool,
}

impl Extras {
    /// Returns `None` for an inode that has none.
    pub(crate) fn read(handle: &File, status: &Status) -> io::Result<Option<Box<Self>>> {
        let mut extras = Self::default();
        if status.kind() == FileType::Symlink {
            let target = rustix::fs::readlinkat(handle, "", Vec::<u8>::new())?;
            extras.target = OsStr::from_bytes(target.as_bytes()).into();
        }
        extras.xattrs = read_xattrs(&path_of(handle), &mut extras.has_skipped_xattr)?;
        Ok((extras != Self::default()).then(|| Box::new(extras)))
    }
}

/// Describes an inode. `warn` is told of what the format cannot hold.
pub(crate) fn node(name: &OsStr, status: &Status, extras: Option<&Extras>, warn: impl Fn(&str)) -> io::Result<Node> {
    let none = Extras::default();
    let extras = extras.unwrap_or(&none);
    if extras.has_skipped_xattr {
        warn("has an extended attribute whose name is not UTF-8, which was skipped");
    }
    let device = status.rdev;
    let (kind, mut mode): (NodeType, u32) = match status.kind() {
        FileType::RegularFile => (NodeType::File, 0),
        FileType::Directory => (NodeType::Dir, 1 << 31),
        FileType::Symlink => (NodeType::from_link(&extras.target), 1 << 27),
        FileType::BlockDevice => (NodeType::Dev { device }, 1 << 26),
        FileType::CharacterDevice => (NodeType::Chardev { device }, (1 << 26) | (1 << 21)),
        FileType::Fifo => (NodeType::Fifo, 1 << 25),
        FileType::Socket => (NodeType::Socket, 1 << 24),
        FileType::Unknown => return Err(io::Error::other("unknown file type")),
    };
    for (linux, go) in SPECIAL_BITS {
        if status.mode & linux != 0 {
            mode |= go;
        }
    }
    let mtime = timestamp(status.mtime);
    let links = if status.kind() == FileType::Directory {
        0
    } else {
        u64::from(status.links)
    };
    let metadata = Metadata {
        mode: Some(mode | (status.mode & 0o777)),
        mtime,
        // As in restic, so that reading a file does not change its tree.
        atime: mtime,
        ctime: timestamp(status.ctime),
        uid: Some(status.uid),
        gid: Some(status.gid),
        // The host's names mean nothing in a container.
        user: None,
        group: None,
        inode: status.inode,
        device_id: if links > 1 { status.device } else { 0 },
        size: if status.kind() == FileType::RegularFile {
            status.size
        } else {
            0
        },
        links,
        // rustic_core does not export the type of an attribute.
        extended_attributes: serde_json::from_value(Value::Array(extras.xattrs.clone()))?,
    };
    Ok(Node::new_node(name, kind, metadata))
}

fn read_xattrs(path: &Path, has_skipped: &mut bool) -> io::Result<Vec<Value>> {
    let mut list = vec![0_u8; XATTR_BYTES_MAX];
    let length = match rustix::fs::listxattr(path, list.as_mut_slice()) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        length => length?,
    };
    let mut names = Vec::from_iter(list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()));
    names.order();
    let (mut attributes, mut value) = (Vec::new(), vec![0_u8; XATTR_BYTES_MAX]);
    for name in names {
        let Ok(name) = std::str::from_utf8(name) else {
            *has_skipped = true;
            continue;
        };
        let length = match rustix::fs::getxattr(path, name, value.as_mut_slice()) {
            Err(Errno::NODATA) => continue,
            length => length?,
        };
        attributes.push(json!({"name": name, "value": BASE64.encode(&value[..length])}));
    }
    Ok(attributes)
}

fn timespec(time: Timestamp) -> Timespec {
    let nanoseconds = i64::from(time.subsec_nanosecond());
    Timespec {
        tv_sec: time.as_second() + nanoseconds.div_euclid(1_000_000_000),
        tv_nsec: nanoseconds.rem_euclid(1_000_000_000),
    }
}

/// Gives a restored inode its metadata. The owner comes first, because changing it clears setuid bits and capabilities.
pub(crate) fn apply(path: &Path, node: &Node) -> io::Result<()> {
    let metadata = &node.meta;
    lchown(path, metadata.uid, metadata.gid)?;
    for attribute in &metadata.extended_attributes {
        let (name, value) = (attribute.name.as_str(), attribute.value.as_deref().unwrap_or_default());
        let is_optional = HOST_XATTRS.iter().any(|prefix| name.starts_with(prefix));
        if let Err(error) = rustix::fs::lsetxattr(path, name, value, XattrFlags::empty())
            && !is_optional
        {
            return Err(io::Error::other(format!(
                "extended attribute {name:?}: {error}; use a file system that supports it"
            )));
        }
    }
    if !node.is_symlink() {
        // restic leaves out a mode of zero.
        let stored = metadata.mode.unwrap_or(0);
        let special: u32 = SPECIAL_BITS
            .iter()
            .filter(|bits| stored & bits.1 != 0)
            .map(|bits| bits.0)
            .sum();
        fs::set_permissions(path, Permissions::from_mode(special | (stored & 0o777)))?;
    }
    if let Some(mtime) = metadata.mtime {
        let times = Timestamps {
            last_access: timespec(metadata.atime.unwrap_or(mtime)),
            last_modification: timespec(mtime),
        };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

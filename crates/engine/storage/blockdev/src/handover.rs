//! The passing of descriptors: to a new program through its environment, and to the keeper through a socket.
//!
//! Adjacent releases are each other's keepers and servers, so the variables and messages must stay compatible.
//!
//! Wherever a FUSE descriptor is, a [descriptor of the mount namespace](pin_namespace) must be too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd as _, RawFd};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, recvmsg, sendmsg, socketpair,
};
use rustix::io::{FdFlags, fcntl_setfd};

use crate::os;

/// Followed by a number. The value is `FUSE MEMORY LABEL`, with two descriptors.
const DEVICE_VARIABLE: &str = "ENGENHO_KEPT_DEVICE_";
/// The descriptor of the socket between the keeper and the server.
const LINK_VARIABLE: &str = "ENGENHO_KEEPER_LINK";
/// The descriptor that pins the mount namespace until the new program has opened its own.
const NAMESPACE_VARIABLE: &str = "ENGENHO_KEPT_NAMESPACE";

/// Followed by a label, and sent with [`Descriptors`] and the mount namespace.
pub(crate) const KEEP: u8 = b'K';
/// Followed by a label.
pub(crate) const FORGET: u8 = b'F';
/// Sent with the executable of the next server.
pub(crate) const PROGRAM: u8 = b'P';

/// The files that keep a device alive.
pub(crate) struct Descriptors {
    pub(crate) fuse: File,
    pub(crate) memory: File,
}

/// Devices by label.
pub(crate) type Kept = BTreeMap<String, Arc<Descriptors>>;

/// Opens this process's mount namespace.
///
/// An exiting process queues the release of its files, then leaves its namespaces, and runs the queued work in reverse
/// order. The last one of a mount namespace would therefore unmount a device before it releases that device's FUSE
/// connection, and wait for itself for ever. With this descriptor among its files, the unmount follows their release.
pub(crate) fn pin_namespace() -> io::Result<File> {
    File::open("/proc/self/ns/mnt")
}

/// Takes the devices and the link that this program was started with. Call it after [`pin_namespace`].
pub(crate) fn inherit() -> io::Result<(Kept, Option<File>)> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Ordering::Relaxed) {
        return Err(io::Error::other("the inherited devices are taken already"));
    }
    let adopt = |number: &str| os::adopt(number.parse().map_err(io::Error::other)?);
    let mut kept = Kept::new();
    for value in (0..).map_while(|index| std::env::var(format!("{DEVICE_VARIABLE}{index}")).ok()) {
        let [fuse, memory, label, ..] = value.split(' ').collect::<Vec<_>>()[..] else {
            return Err(io::Error::other(format!("invalid inherited device {value:?}")));
        };
        let (fuse, memory) = (adopt(fuse)?, adopt(memory)?);
        kept.insert(label.to_owned(), Arc::new(Descriptors { fuse, memory }));
    }
    drop(std::env::var(NAMESPACE_VARIABLE).map(|number| adopt(&number)));
    let link = std::env::var(LINK_VARIABLE).ok().map(|number| adopt(&number));
    Ok((kept, link.transpose()?))
}

/// Calls `run` with a command that inherits `kept` and `link`. No other thread may start a process meanwhile.
pub(crate) fn pass<T>(
    mut command: Command,
    kept: &Kept,
    link: Option<&File>,
    run: impl FnOnce(&mut Command) -> io::Result<T>,
) -> io::Result<T> {
    for (index, (label, files)) in kept.iter().enumerate() {
        let value = format!("{} {} {label}", files.fuse.as_raw_fd(), files.memory.as_raw_fd());
        command.env(format!("{DEVICE_VARIABLE}{index}"), value);
    }
    command.envs(link.map(|link| (LINK_VARIABLE, link.as_raw_fd().to_string())));
    // The program can be killed while it loads. It gets a new open file, because only the last user of one releases it.
    let namespace = pin_namespace().ok();
    if let Some(namespace) = &namespace {
        command.env(NAMESPACE_VARIABLE, namespace.as_raw_fd().to_string());
    }
    let set = |flags| {
        let files = kept.values().flat_map(|files| [&files.fuse, &files.memory]);
        let mut files = files.chain(link).chain(&namespace);
        files.try_for_each(|file| fcntl_setfd(file, flags))
    };
    set(FdFlags::empty())?;
    let result = run(&mut command);
    let _ = set(FdFlags::CLOEXEC);
    result
}

/// Creates both ends of a link.
pub(crate) fn link() -> io::Result<(File, File)> {
    let (one, other) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
    Ok((one.into(), other.into()))
}

/// Sends a message. It needs no acknowledgement, because queued descriptors outlive their sender.
pub(crate) fn send(link: &File, kind: u8, label: &str, files: &[&File]) -> io::Result<()> {
    let fds: Vec<RawFd> = files.iter().map(|file| file.as_raw_fd()).collect();
    let (text, rights) = ([&[kind], label.as_bytes()].concat(), [ControlMessage::ScmRights(&fds)]);
    sendmsg::<()>(
        link.as_raw_fd(),
        &[IoSlice::new(&text)],
        &rights,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    Ok(())
}

/// Returns the next message, or `None` once the other end is closed.
pub(crate) fn receive(link: &File) -> io::Result<Option<(u8, String, Vec<File>)>> {
    let (mut text, mut control) = ([0; 512], nix::cmsg_space!([RawFd; 8]));
    let mut buffers = [IoSliceMut::new(&mut text)];
    let message = match recvmsg::<()>(link.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::empty()) {
        Err(Errno::ECONNRESET) => return Ok(None),
        message => message?,
    };
    let fds = message.cmsgs()?.flat_map(|control| match control {
        ControlMessageOwned::ScmRights(fds) => fds,
        _ => Vec::new(),
    });
    let (files, length) = (fds.map(os::adopt).collect::<io::Result<_>>()?, message.bytes);
    let parts = text[..length].split_first();
    Ok(parts.map(|(kind, label)| (*kind, String::from_utf8_lossy(label).into_owned(), files)))
}

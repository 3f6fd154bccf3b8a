//! Lookup of the Unix socket that is bound to a file, as `ss -xe` does it. See sock_diag(7).

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{SOCK_DGRAM, TCP_LISTEN};
use netlink_packet_sock_diag::unix::nlas::{Nla, Vfs};
use netlink_packet_sock_diag::unix::{ShowFlags, StateFlags, UnixRequest, UnixResponse};

use crate::{mountinfo, sock_diag};

/// The width of the minor number in the kernel's own device numbers.
const MINOR_BITS: u32 = 20;

/// Returns the inode of the listening or datagram socket that is bound to `path`, if exactly one matches.
pub(super) fn socket_inode(path: &Path) -> Option<u32> {
    let file = File::options().read(true).custom_flags(libc::O_PATH).open(path).ok()?;
    // The kernel reports the low 32 bits of the inode number. `Vfs` has neither a constructor nor accessors.
    let identity = [file.metadata().ok()?.ino() as u32, superblock_device(&file)?];
    let wanted = Nla::Vfs(Vfs::parse(identity.map(u32::to_ne_bytes).as_flattened()).ok()?);
    let mut sockets = unix_sockets().ok()?;
    sockets.retain(|UnixResponse { header, nlas }| {
        (header.state == TCP_LISTEN || header.kind == SOCK_DGRAM) && nlas.contains(&wanted)
    });
    match sockets.as_slice() {
        [only] => Some(only.header.inode),
        _ => None,
    }
}

/// Returns the device that sock_diag reports for `file`. On btrfs and overlayfs, `stat` reports another.
fn superblock_device(file: &File) -> Option<u32> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
    let id: u32 = id.trim().parse().ok()?;
    let mounts = mountinfo::parse(&fs::read("/proc/thread-self/mountinfo").ok()?);
    let (major, minor) = mounts.iter().find(|mount| mount.id == id)?.device;
    Some((major << MINOR_BITS) | minor)
}

/// Lists the Unix sockets of this network namespace.
fn unix_sockets() -> io::Result<Vec<UnixResponse>> {
    let request = SockDiagMessage::UnixRequest(UnixRequest {
        state_flags: StateFlags::from_bits_retain(u32::MAX),
        inode: 0,
        show_flags: ShowFlags::VFS,
        cookie: [0; 8],
    });
    let responses = sock_diag::dump(request, usize::MAX)?;
    let sockets = responses.into_iter().filter_map(|response| match response {
        SockDiagMessage::UnixResponse(socket) => Some(*socket),
        _ => None,
    });
    Ok(sockets.collect())
}

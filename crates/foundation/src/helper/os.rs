//! System calls on Unix sockets that the standard library lacks.

#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};

use libc::c_int;

// From linux/sock_diag.h and linux/unix_diag.h.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const UDIAG_SHOW_VFS: u32 = 2;
const UNIX_DIAG_VFS: u16 = 1;
const TCP_LISTEN: u8 = 10;
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: u32 = 40;

fn checked(result: c_int) -> io::Result<c_int> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

fn socket(family: c_int, kind: c_int, protocol: c_int) -> io::Result<OwnedFd> {
    // SAFETY: the call takes no pointer.
    let fd = checked(unsafe { libc::socket(family, kind | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK, protocol) })?;
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Opens a non-blocking connection. Fails with `WouldBlock` if the listen backlog is full.
pub(super) fn connect(path: &str) -> io::Result<UnixStream> {
    let mut address = libc::sockaddr_un {
        sun_family: libc::AF_UNIX as libc::sa_family_t,
        sun_path: [0; 108],
    };
    if path.len() >= address.sun_path.len() {
        return Err(ErrorKind::InvalidInput.into());
    }
    for (target, byte) in address.sun_path.iter_mut().zip(path.bytes()) {
        *target = libc::c_char::from_ne_bytes([byte]);
    }
    let (fd, length) = (
        socket(libc::AF_UNIX, libc::SOCK_STREAM, 0)?,
        size_of_val(&address) as libc::socklen_t,
    );
    // SAFETY: `address` is valid for `length` bytes.
    checked(unsafe { libc::connect(fd.as_raw_fd(), (&raw const address).cast(), length) })?;
    Ok(fd.into())
}

/// Returns whether a datagram from `sender` is still in its receiver's queue.
pub(super) fn has_unread(sender: &UnixDatagram) -> io::Result<bool> {
    let mut bytes: c_int = 0;
    // SAFETY: the request writes one `int`.
    checked(unsafe { libc::ioctl(sender.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) })?;
    Ok(bytes > 0)
}

/// A listening or datagram socket that has a file.
pub(super) struct BoundSocket {
    /// The number in `socket:[N]`.
    pub inode: u32,
    /// The low 32 bits of the file's inode number.
    pub file_inode: u32,
    /// The major and minor number of the file's superblock.
    pub file_device: (u32, u32),
}

/// Lists the bound sockets of this network namespace through sock_diag, as `ss -xe` does.
pub(super) fn bound_sockets() -> io::Result<Vec<BoundSocket>> {
    let mut netlink = File::from(socket(libc::AF_NETLINK, libc::SOCK_DGRAM, libc::NETLINK_SOCK_DIAG)?);
    // An `nlmsghdr`, and a `unix_diag_req` for all states.
    let mut request = [0_u8; REQUEST_BYTES as usize];
    request[..4].copy_from_slice(&REQUEST_BYTES.to_ne_bytes());
    request[4..6].copy_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    request[16] = libc::AF_UNIX as u8;
    request[20..24].fill(0xff);
    request[28..32].copy_from_slice(&UDIAG_SHOW_VFS.to_ne_bytes());
    netlink.write_all(&request)?;
    let (mut sockets, mut buffer) = (Vec::new(), vec![0; 32 << 10]);
    loop {
        let received = netlink.read(&mut buffer)?;
        let mut rest = &buffer[..received];
        while let Some(length) = field(rest, 0).map(|bytes| u32::from_ne_bytes(bytes) as usize) {
            // The end of the dump, or an error.
            if field(rest, 4) != Some(SOCK_DIAG_BY_FAMILY.to_ne_bytes()) {
                return Ok(sockets);
            }
            sockets.extend(parse(rest.get(HEADER_BYTES..length).ok_or(ErrorKind::InvalidData)?));
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// Parses a `unix_diag_msg`, whose first attribute is the requested one.
fn parse(message: &[u8]) -> Option<BoundSocket> {
    let [kind, state] = field::<2>(message, 1)?;
    let number = |offset| field(message, offset).map(u32::from_ne_bytes);
    let is_server = state == TCP_LISTEN || c_int::from(kind) == libc::SOCK_DGRAM;
    if !is_server || field(message, 18) != Some(UNIX_DIAG_VFS.to_ne_bytes()) {
        return None;
    }
    let device = number(24)?;
    Some(BoundSocket {
        inode: number(4)?,
        file_inode: number(20)?,
        file_device: (device >> 20, device & 0xf_ffff),
    })
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

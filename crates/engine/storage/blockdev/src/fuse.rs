//! The FUSE protocol 7.31 for a directory with one file. The layouts are those of `linux/fuse.h`.

use std::fs::File;
use std::io::{self, IoSlice, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen,
};

use crate::buffers::Buffers;
use crate::error::about;
use crate::frontend::{IN_FLIGHT_MAX, Op, REQUEST_BYTES_MAX, SECTOR_BYTES};
use crate::os;

/// `fuse_in_header` and `fuse_write_in`. Only the data of a write is needed beyond them.
pub(crate) const HEAD_BYTES: usize = 80;
const ARGUMENTS: usize = 40;

const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FALLOCATE: u32 = 43;

const NOTIFY_STORE: i32 = 4;
const INTERRUPT_BIT: u64 = 1;
const FOPEN_DIRECT_IO: u32 = 1;
/// `FUSE_ASYNC_READ`, `FUSE_BIG_WRITES`, `FUSE_ASYNC_DIO` and `FUSE_MAX_PAGES`.
const FEATURES: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;

const FILE_NODE: u64 = 2;
/// The loop driver takes its discard granularity from this.
const BLOCK_BYTES: u32 = 4096;
/// Attributes never expire, so `losetup` does not wait for a server.
const VALID_S: u64 = 1 << 30;

/// The start of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head(pub(crate) [u8; HEAD_BYTES]);

/// The way to handle a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Serve(Op),
    Answer(Vec<u8>),
    Refuse(i32),
    Ignore,
}

impl Head {
    fn u32_at(&self, at: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.0[at + index]))
    }

    fn u64_at(&self, at: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|index| self.0[at + index]))
    }

    fn opcode(&self) -> u32 {
        self.u32_at(4)
    }

    /// Returns the request's number, which a connection never uses again.
    pub(crate) fn unique(&self) -> u64 {
        self.u64_at(8)
    }

    /// Returns the length of the request after its head.
    pub(crate) fn data_bytes(&self) -> usize {
        (self.u32_at(0) as usize).saturating_sub(HEAD_BYTES)
    }

    /// Returns the length of a read, or 0.
    pub(crate) fn read_bytes(&self) -> usize {
        if self.opcode() == READ {
            self.u32_at(ARGUMENTS + 16) as usize
        } else {
            0
        }
    }

    pub(crate) fn decode(&self, data: &[u8], size_bytes: u64, buffers: &Buffers) -> Action {
        let offset = self.u64_at(ARGUMENTS + 8);
        let length = self.u32_at(ARGUMENTS + 16);
        let fits = |length: u64| {
            length > 0
                && (offset | length).is_multiple_of(SECTOR_BYTES)
                && offset.checked_add(length).is_some_and(|end| end <= size_bytes)
        };
        let is_transfer = fits(length.into()) && length as usize <= REQUEST_BYTES_MAX;
        match self.opcode() {
            READ if is_transfer => Action::Serve(Op::Read { offset, length }),
            WRITE if is_transfer && data.len() == length as usize => {
                let data = buffers.copy(data);
                Action::Serve(Op::Write { offset, data })
            }
            READ | WRITE => Action::Refuse(libc::EIO),
            FSYNC => Action::Serve(Op::Flush),
            FALLOCATE => {
                let length = self.u64_at(ARGUMENTS + 16);
                let mode = self.u32_at(ARGUMENTS + 24) as i32 & !libc::FALLOC_FL_KEEP_SIZE;
                let unmap = mode == libc::FALLOC_FL_PUNCH_HOLE;
                match unmap || mode == libc::FALLOC_FL_ZERO_RANGE {
                    true if fits(length) => Action::Serve(Op::Zero { offset, length, unmap }),
                    true => Action::Refuse(libc::EIO),
                    false => Action::Refuse(libc::EOPNOTSUPP),
                }
            }
            INIT => Action::Answer(init(self.u32_at(ARGUMENTS + 12))),
            // Every name is the file's, so the name that is looked up labels the loop device.
            LOOKUP => Action::Answer(
                [
                    pack(&[FILE_NODE, 0, VALID_S, VALID_S], &[0, 0]),
                    attributes(FILE_NODE, size_bytes),
                ]
                .concat(),
            ),
            GETATTR => Action::Answer([pack(&[VALID_S], &[0, 0]), attributes(self.u64_at(16), size_bytes)].concat()),
            OPEN => Action::Answer(pack(&[0], &[FOPEN_DIRECT_IO, 0])),
            STATFS => Action::Answer(pack(&[0; 5], &[BLOCK_BYTES, 255, BLOCK_BYTES, 0, 0, 0, 0, 0, 0, 0])),
            RELEASE => Action::Answer(Vec::new()),
            FORGET | BATCH_FORGET | INTERRUPT => Action::Ignore,
            _ => Action::Refuse(libc::ENOSYS),
        }
    }
}

/// Encodes a structure of 64-bit fields that are followed by 32-bit fields.
fn pack(wide: &[u64], narrow: &[u32]) -> Vec<u8> {
    let wide = wide.iter().flat_map(|field| field.to_ne_bytes());
    wide.chain(narrow.iter().flat_map(|field| field.to_ne_bytes()))
        .collect()
}

/// Encodes `fuse_init_out`.
fn init(offered: u32) -> Vec<u8> {
    let background_max = (IN_FLIGHT_MAX as u16).to_ne_bytes();
    let pages_max = (REQUEST_BYTES_MAX / rustix::param::page_size()) as u16;
    let mut out = pack(&[], &[7, 31, 0, offered & FEATURES]);
    out.extend(background_max.repeat(2));
    out.extend(pack(&[], &[REQUEST_BYTES_MAX as u32, 1]));
    out.extend(pages_max.to_ne_bytes());
    out.resize(64, 0);
    out
}

/// Encodes `fuse_attr`.
fn attributes(node: u64, size_bytes: u64) -> Vec<u8> {
    let mode = if node == FILE_NODE {
        libc::S_IFREG | 0o600
    } else {
        libc::S_IFDIR | 0o700
    };
    pack(
        &[node, size_bytes, 0, 0, 0, 0],
        &[0, 0, 0, mode, 1, 0, 0, 0, BLOCK_BYTES, 0],
    )
}

/// Creates a connection and its mount. The mount is in no namespace, and lasts while it or its file is open.
pub(crate) fn mount() -> io::Result<(File, OwnedFd)> {
    let fuse = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/fuse")
        .map_err(about("/dev/fuse"))?;
    let mount = || -> io::Result<OwnedFd> {
        let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for (key, value) in [
            ("source", "engenho"),
            ("fd", &fuse.as_raw_fd().to_string()),
            ("max_read", &REQUEST_BYTES_MAX.to_string()),
            ("rootmode", "40000"),
            ("user_id", "0"),
            ("group_id", "0"),
        ] {
            fsconfig_set_string(&context, key, value)?;
        }
        fsconfig_set_flag(&context, "allow_other")?;
        fsconfig_create(&context)?;
        Ok(fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::MOUNT_ATTR_NOATIME,
        )?)
    };
    let mount = mount().map_err(about("FUSE mount"))?;
    Ok((fuse, mount))
}

fn send(mut fuse: &File, unique: u64, code: i32, body: &[u8]) -> io::Result<()> {
    let mut head = [0; 16];
    head[..4].copy_from_slice(&(16 + body.len() as u32).to_ne_bytes());
    head[4..8].copy_from_slice(&code.to_ne_bytes());
    head[8..].copy_from_slice(&unique.to_ne_bytes());
    // If the kernel needs a page fault while SIGKILL is pending, it fails the request with EIO.
    os::touch(body);
    fuse.write_vectored(&[IoSlice::new(&head), IoSlice::new(body)])
        .map(drop)
}

/// Answers a request with data or an errno.
pub(crate) fn answer(fuse: &File, head: &Head, result: Result<&[u8], i32>) {
    let unique = head.unique();
    // After an error, the kernel has ended the request.
    let _ = match result {
        Err(errno) => send(fuse, unique, -errno, &[]),
        Ok(_) if head.opcode() == WRITE => send(fuse, unique, 0, &pack(&[], &[head.data_bytes() as u32, 0])),
        Ok(body) => send(fuse, unique, 0, body),
    };
}

/// Returns whether the kernel has delivered all of a request, and still waits for the answer.
///
/// It replies to an interrupt of that request, which has no effect except that the kernel looks the request up.
pub(crate) fn is_pending(fuse: &File, head: &Head) -> io::Result<bool> {
    match send(fuse, head.unique() | INTERRUPT_BIT, 0, &[]) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(false),
        sent => sent.map(|()| true),
    }
}

/// Extends the file by storing its last byte in the page cache, which direct I/O neither reads nor writes back.
///
/// The kernel ignores an empty store, and discards a GETATTR reply that overlaps with I/O.
pub(crate) fn extend(fuse: &File, size_bytes: u64) -> io::Result<()> {
    let mut store = pack(&[FILE_NODE, size_bytes - 1], &[1, 0]);
    store.push(0);
    send(fuse, 0, NOTIFY_STORE, &store)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn amount() -> impl Strategy<Value = u64> {
        prop_oneof![
            (0..12_u64).prop_map(|sectors| sectors * 512),
            0..5000_u64,
            Just(u64::MAX - 511)
        ]
    }

    proptest! {
        #[test]
        fn only_whole_sectors_within_the_device_are_served(
            opcode in prop::sample::select(vec![READ, WRITE, FALLOCATE]),
            offset in amount(),
            length in amount(),
        ) {
            let head = [pack(&[], &[0, opcode]), pack(&[2, FILE_NODE, 0, 0, 0, offset, length], &[3, 0, 0, 0])];
            let data = vec![0; length.min(9000) as usize];
            let action = Head(head.concat().try_into().unwrap()).decode(&data, 4096, &Buffers::default());
            let is_valid = length > 0 && offset % 512 == 0 && length % 512 == 0 && offset.saturating_add(length) <= 4096;
            prop_assert_eq!(matches!(action, Action::Serve(_)), is_valid);
        }
    }
}

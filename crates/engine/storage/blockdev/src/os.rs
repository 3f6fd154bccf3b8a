//! Memory mappings, inherited descriptors, `poll` and the loop driver's ioctls.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut, Range};
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, RawFd};
use std::time::Duration;

/// The smallest page size of any architecture.
pub(crate) const PAGE_BYTES: usize = 4096;

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

/// Private memory, or a shared mapping of a file whose size is sealed, and which one process maps at a time.
pub(crate) struct Mapping {
    start: *mut u8,
    length: usize,
}

// SAFETY: the mapping is owned like a `Box<[u8]>`.
unsafe impl Send for Mapping {}

impl Mapping {
    pub(crate) fn new(file: &File) -> io::Result<Self> {
        Self::map(file.metadata()?.len() as usize, libc::MAP_SHARED, file.as_raw_fd())
    }

    pub(crate) fn anonymous(length: usize) -> io::Result<Self> {
        Self::map(length, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1)
    }

    fn map(length: usize, flags: libc::c_int, fd: RawFd) -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), length, access, flags, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Self {
            start: start.cast(),
            length,
        })
    }

    /// Makes `range` resident and writable, and locks it if the process may.
    pub(crate) fn pin(&mut self, range: Range<usize>) {
        let bytes = &mut self[range];
        // SAFETY: the range is mapped.
        unsafe { libc::mlock(bytes.as_ptr().cast(), bytes.len()) };
        for byte in bytes.iter_mut().step_by(PAGE_BYTES) {
            let value = *byte;
            // SAFETY: the pointer comes from a reference.
            unsafe { std::ptr::write_volatile(byte, value) };
        }
    }

    /// Frees the memory from `offset` on, which then reads as zeros.
    pub(crate) fn release(&mut self, offset: usize) {
        let bytes = &mut self[offset..];
        // SAFETY: the range is mapped, and borrowed exclusively.
        unsafe {
            libc::munlock(bytes.as_ptr().cast(), bytes.len());
            libc::madvise(bytes.as_mut_ptr().cast(), bytes.len(), libc::MADV_REMOVE);
        }
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range stays mapped until the drop.
        unsafe { std::slice::from_raw_parts(self.start, self.length) }
    }
}

impl DerefMut for Mapping {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: the range stays mapped until the drop.
        unsafe { std::slice::from_raw_parts_mut(self.start, self.length) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no borrow of the range is left.
        unsafe { libc::munmap(self.start.cast(), self.length) };
    }
}

/// Reads from every page of `bytes`, so that each is mapped.
pub(crate) fn touch(bytes: &[u8]) {
    for byte in bytes.iter().step_by(PAGE_BYTES).chain(bytes.last()) {
        // SAFETY: the pointer comes from a reference.
        unsafe { std::ptr::read_volatile(byte) };
    }
}

/// Takes a descriptor that was just created, received or inherited, and makes it close on exec. Call it once for each.
pub(crate) fn adopt(fd: RawFd) -> io::Result<File> {
    // SAFETY: the call changes only a flag.
    check(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) })?;
    // SAFETY: the descriptor is open, and has no other owner.
    Ok(unsafe { File::from_raw_fd(fd) })
}

/// Creates a non-blocking eventfd.
pub(crate) fn eventfd() -> io::Result<File> {
    // SAFETY: the call takes no pointer.
    adopt(check(unsafe {
        libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK)
    })?)
}

/// Waits for the given events, and returns those of each descriptor. After a timeout or a signal, there are none.
pub(crate) fn poll<const N: usize>(fds: [(BorrowedFd<'_>, i16); N], timeout: Option<Duration>) -> [i16; N] {
    let mut fds = fds.map(|(fd, events)| poll_entry(fd, events));
    poll_entries(&mut fds, timeout);
    fds.map(|fd| fd.revents)
}

pub(crate) fn poll_entry(fd: BorrowedFd<'_>, events: i16) -> libc::pollfd {
    libc::pollfd {
        fd: fd.as_raw_fd(),
        events,
        revents: 0,
    }
}

/// [`poll`] for any number of descriptors, which must stay open meanwhile.
pub(crate) fn poll_entries(fds: &mut [libc::pollfd], timeout: Option<Duration>) {
    let timeout_ms = timeout.map_or(-1, |timeout| timeout.as_millis() as libc::c_int);
    // SAFETY: the slice has that many entries.
    unsafe { libc::poll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, timeout_ms) };
}

/// The loop ioctls that take a number or nothing.
#[derive(Clone, Copy)]
pub(crate) enum LoopCall {
    ClearFd = 0x4C01,
    SetCapacity = 0x4C07,
    Add = 0x4C80,
    Remove = 0x4C81,
}

pub(crate) fn loop_call(file: &File, call: LoopCall, number: u32) -> io::Result<()> {
    // SAFETY: none of the requests takes a pointer.
    check(unsafe { libc::ioctl(file.as_raw_fd(), call as _, libc::c_ulong::from(number)) }).map(drop)
}

/// Returns the device number of the file system that holds a loop device's backing file.
pub(crate) fn loop_backing_device(device: &File) -> io::Result<u64> {
    const LOOP_GET_STATUS64: u32 = 0x4C05;
    let mut status = [0_u64; 29];
    // SAFETY: the buffer has the size of `struct loop_info64`.
    check(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_GET_STATUS64 as _, status.as_mut_ptr()) })?;
    Ok(status[0])
}

/// `LOOP_CONFIGURE`, which exists since Linux 5.8.
pub(crate) fn loop_configure(
    device: &File,
    backing: &File,
    block_bytes: u32,
    offset: u64,
    flags: u32,
) -> io::Result<()> {
    const LOOP_CONFIGURE: u32 = 0x4C0A;
    let mut config = [0_u8; 304];
    config[0..4].copy_from_slice(&backing.as_raw_fd().to_ne_bytes());
    config[4..8].copy_from_slice(&block_bytes.to_ne_bytes());
    config[32..40].copy_from_slice(&offset.to_ne_bytes());
    config[60..64].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the buffer has the size of `struct loop_config`, and is only read.
    check(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE as _, config.as_ptr()) }).map(drop)
}

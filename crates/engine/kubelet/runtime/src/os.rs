//! System calls that have no safe wrapper in a library, and file descriptor passing.

#![allow(unsafe_code, reason = "each unsafe block has a SAFETY comment")]

use std::ffi::CStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use foundation::ordered::Order;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};

/// Maximum number of file descriptors passed with one message.
pub(crate) const DESCRIPTORS_MAX: usize = 4;

fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}

/// The side of a [`fork`] that the caller is on.
pub(crate) enum Forked {
    Parent { child: i32 },
    Child,
}

/// Forks this process. Only the single-threaded shim calls this, so the child inherits no held locks.
pub(crate) fn fork() -> io::Result<Forked> {
    // SAFETY: there is no other thread that could hold a lock.
    match check(unsafe { libc::fork() }.into())? {
        0 => Ok(Forked::Child),
        child => Ok(Forked::Parent { child: child as i32 }),
    }
}

/// Exits immediately, without running destructors or flushing buffers that are shared with the parent.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: `_exit` terminates the process and never returns.
    unsafe { libc::_exit(code) }
}

/// An entry of a `poll(2)` set.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(crate) struct PollFd(libc::pollfd);

impl PollFd {
    /// Polls a descriptor for readability, writability, or only for errors and hangup.
    pub(crate) fn new(fd: BorrowedFd<'_>, read: bool, write: bool) -> PollFd {
        let read = if read { libc::POLLIN } else { 0 };
        let write = if write { libc::POLLOUT } else { 0 };
        PollFd(libc::pollfd {
            fd: fd.as_raw_fd(),
            events: read | write,
            revents: 0,
        })
    }

    /// Returns a placeholder entry that `poll` ignores.
    pub(crate) fn nothing() -> PollFd {
        PollFd(libc::pollfd {
            fd: -1,
            events: 0,
            revents: 0,
        })
    }

    /// Returns whether any event occurred.
    pub(crate) fn ready(self) -> bool {
        self.0.revents != 0
    }

    /// Returns whether the peer closed or the descriptor is invalid.
    pub(crate) fn broken(self) -> bool {
        self.0.revents & (libc::POLLERR | libc::POLLNVAL) != 0
    }
}

/// Waits for an event, for at most `timeout`. A signal ends the wait early.
pub(crate) fn poll(watched: &mut [PollFd], timeout: Option<Duration>) -> io::Result<()> {
    let millis = timeout.map_or(-1, |timeout| timeout.as_millis().min(60_000) as i32);
    // SAFETY: `PollFd` has the layout of `pollfd`, and the length is that of the slice.
    let result = unsafe { libc::poll(watched.as_mut_ptr().cast(), watched.len() as libc::nfds_t, millis) };
    match check(result.into()) {
        Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(error),
        _ => Ok(()),
    }
}

/// Signals a process, or its process group if `group` is set. A process that has already exited is not an error.
pub(crate) fn kill(pid: i32, signal: i32, group: bool) -> io::Result<()> {
    // 0 and negative PIDs would address other processes.
    if pid <= 1 {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // SAFETY: sending a signal touches no memory of this process.
    match check(unsafe { libc::kill(if group { -pid } else { pid }, signal) }.into()) {
        Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
        _ => Ok(()),
    }
}

/// Sends bytes with file descriptors (`SCM_RIGHTS`).
pub(crate) fn send(socket: BorrowedFd<'_>, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let raw: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    let with = [ControlMessage::ScmRights(&raw)];
    let with = if raw.is_empty() { &with[..0] } else { &with[..] };
    Ok(sendmsg::<()>(
        socket.as_raw_fd(),
        &[IoSlice::new(bytes)],
        with,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?)
}

/// Receives bytes, and appends any passed file descriptors to `descriptors`.
pub(crate) fn receive(socket: BorrowedFd<'_>, buffer: &mut [u8], descriptors: &mut Vec<OwnedFd>) -> io::Result<usize> {
    let mut control = nix::cmsg_space!([RawFd; DESCRIPTORS_MAX]);
    let mut slices = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut slices, Some(&mut control), flags)?;
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(raw) = part {
            // SAFETY: the kernel has just created these descriptors, and nothing else owns them.
            descriptors.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    Ok(message.bytes)
}

/// Closes all descriptors from 3 upwards, except `keep`.
pub(crate) fn close_others(keep: &[RawFd]) -> io::Result<()> {
    let mut keep: Vec<u32> = keep.iter().filter_map(|fd| u32::try_from(*fd).ok()).collect();
    keep.order();
    let mut first = 3;
    let close = |first: u32, last: u32| match first <= last {
        // SAFETY: the caller is a forked process in which the owners of the other descriptors are never used or dropped
        // again.
        true => check(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) }).map(drop),
        false => Ok(()),
    };
    for fd in keep {
        close(first, fd.saturating_sub(1))?;
        first = first.max(fd + 1);
    }
    close(first, u32::MAX)
}

/// Joins a new session keyring, so that this process and its children do not share the parent's.
pub(crate) fn new_keyring() -> io::Result<()> {
    const JOIN_SESSION_KEYRING: libc::c_int = 1;
    // SAFETY: with a null name the kernel reads no memory.
    check(unsafe { libc::syscall(libc::SYS_keyctl, JOIN_SESSION_KEYRING, std::ptr::null::<u8>()) }).map(drop)
}

/// Resets all signal dispositions to their defaults.
pub(crate) fn default_signals() {
    for signal in 1..=libc::SIGRTMAX() {
        // SAFETY: the default action runs none of our code. Signals that cannot be set are left unchanged.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
}

/// Ignores SIGPIPE, so that writing to a closed pipe returns an error.
pub(crate) fn ignore_broken_pipes() {
    // SAFETY: ignoring a signal runs no code of ours.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
}

/// Makes host name lookups ignore `/etc/nsswitch.conf`, through which an image could load a library into this process.
pub(crate) fn use_builtin_resolver() {
    #[cfg(target_env = "gnu")]
    {
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
        }
        // SAFETY: both strings end with NUL, and no other thread exists.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}

/// Sets a terminal's window size in characters.
pub(crate) fn set_window_size(terminal: BorrowedFd<'_>, width: u16, height: u16) -> io::Result<()> {
    let size = libc::winsize {
        ws_row: height,
        ws_col: width,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: the kernel reads one `winsize`.
    check(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) }.into()).map(drop)
}

/// Unlocks a pseudoterminal and opens its slave, without a path that could be swapped.
pub(crate) fn open_terminal_peer(master: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let locked: libc::c_int = 0;
    // SAFETY: the kernel reads one `int`.
    check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const locked) }.into())?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: the argument is a number, and the kernel reads no memory.
    let peer = check(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) }.into())?;
    // SAFETY: the kernel has just created this descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(peer as RawFd) })
}

/// Brings up the loopback interface in this thread's network namespace.
pub(crate) fn loopback_up() -> io::Result<()> {
    let socket = std::net::UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, 0))?;
    // SAFETY: all zeros is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: the kernel reads one `ifreq`, whose name is NUL-terminated.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &raw const request) };
    check(result.into()).map(drop)
}

/// Installs a seccomp filter for this process and its children.
pub(crate) fn install_filter(program: &[libc::sock_filter]) -> io::Result<()> {
    let description = libc::sock_fprog {
        len: u16::try_from(program.len()).map_err(|_| io::Error::from_raw_os_error(libc::E2BIG))?,
        filter: program.as_ptr().cast_mut(),
    };
    // SAFETY: the kernel reads `len` instructions, and changes none.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &raw const description,
        )
    };
    check(result).map(drop)
}

/// Makes a mount read-only, including its submounts if `recursive`.
pub(crate) fn mount_readonly(mount: BorrowedFd<'_>, recursive: bool) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: 0,
        userns_fd: 0,
    };
    set_mount(mount, &attributes, recursive)
}

/// Clears a mount's `noexec` flag.
pub(crate) fn mount_executable(mount: BorrowedFd<'_>) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: 0,
        attr_clr: libc::MOUNT_ATTR_NOEXEC,
        propagation: 0,
        userns_fd: 0,
    };
    set_mount(mount, &attributes, false)
}

/// Makes a mount and its submounts slaves if `from_host`, and else private.
pub(crate) fn mount_isolated(mount: BorrowedFd<'_>, from_host: bool) -> io::Result<()> {
    let kind = if from_host { libc::MS_SLAVE } else { libc::MS_PRIVATE };
    let attributes = libc::mount_attr {
        attr_set: 0,
        attr_clr: 0,
        propagation: kind as _,
        userns_fd: 0,
    };
    set_mount(mount, &attributes, true)
}

/// Idmaps a mount to a user namespace, so that UID 0 on disk is root in that namespace. The mount must still be
/// detached.
pub(crate) fn mount_mapped(mount: BorrowedFd<'_>, users: BorrowedFd<'_>) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd: u64::try_from(users.as_raw_fd()).map_err(|_| io::ErrorKind::InvalidInput)?,
    };
    set_mount(mount, &attributes, false)
}

fn set_mount(mount: BorrowedFd<'_>, attributes: &libc::mount_attr, recursive: bool) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the path is an empty string, and the size is that of the attributes.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const *attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    check(result).map(drop)
}

/// An idle child process that holds new namespaces. It exits when this value is dropped.
pub(crate) struct IdleProcess {
    pub(crate) pid: i32,
    hold: Option<io::PipeWriter>,
}

impl IdleProcess {
    /// Starts the process. `namespaces` are clone(2) flags.
    pub(crate) fn start(namespaces: libc::c_int) -> io::Result<IdleProcess> {
        let (end, hold) = io::pipe()?;
        let (end, flags) = (end.as_raw_fd(), libc::c_long::from(namespaces | libc::SIGCHLD));
        let none: libc::c_long = 0;
        // SAFETY: without a new stack the child continues on a copy of this one, as after fork(2). Other threads may
        // have held locks, so the child makes only raw system calls.
        let pid = check(unsafe { libc::syscall(libc::SYS_clone, flags, none, none, none, none) })?;
        if pid == 0 {
            let mut byte = 0_u8;
            // SAFETY: the closed descriptors belong to values that this process never uses or drops, and the buffer
            // holds one byte. The child must close its copy of the write end, or it would never see EOF.
            unsafe {
                if end > 0 {
                    libc::syscall(libc::SYS_close_range, 0, end - 1, 0);
                }
                libc::syscall(libc::SYS_close_range, end + 1, u32::MAX, 0);
                libc::syscall(libc::SYS_read, end, &raw mut byte, 1);
                libc::_exit(0)
            }
        }
        Ok(IdleProcess {
            pid: pid as i32,
            hold: Some(hold),
        })
    }
}

impl Drop for IdleProcess {
    fn drop(&mut self) {
        drop(self.hold.take());
        // SAFETY: with a null status pointer the kernel writes no memory.
        while unsafe { libc::waitpid(self.pid, std::ptr::null_mut(), 0) } == -1
            && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
        {}
    }
}

/// Attaches a BPF device filter to a cgroup v2 directory.
pub(crate) fn attach_device_program(group: BorrowedFd<'_>, program: &[u64]) -> io::Result<()> {
    const PROG_LOAD: libc::c_int = 5;
    const PROG_ATTACH: libc::c_int = 8;
    const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
    const CGROUP_DEVICE: u32 = 6;
    const ALLOW_MULTI: u32 = 2;
    const LICENSE: &CStr = c"MIT";

    /// Leading fields of `union bpf_attr`; the kernel treats the rest as zero.
    #[repr(C)]
    struct Load {
        kind: u32,
        instruction_count: u32,
        instructions: u64,
        license: u64,
        log: [u64; 2],
        version_and_flags: u64,
    }
    #[repr(C)]
    struct Attach {
        target: u32,
        program: u32,
        kind: u32,
        flags: u32,
    }

    let load = Load {
        kind: PROG_TYPE_CGROUP_DEVICE,
        instruction_count: program.len() as u32,
        instructions: program.as_ptr() as u64,
        license: LICENSE.as_ptr() as u64,
        log: [0; 2],
        version_and_flags: 0,
    };
    // SAFETY: the kernel reads `instruction_count` instructions and a NUL-terminated string.
    let loaded = check(unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const load, size_of::<Load>()) })?;
    // SAFETY: the kernel has just created this descriptor.
    let loaded = unsafe { OwnedFd::from_raw_fd(loaded as RawFd) };
    let attach = Attach {
        target: group.as_raw_fd().cast_unsigned(),
        program: loaded.as_raw_fd().cast_unsigned(),
        kind: CGROUP_DEVICE,
        flags: ALLOW_MULTI,
    };
    // SAFETY: the kernel reads one `Attach`.
    check(unsafe { libc::syscall(libc::SYS_bpf, PROG_ATTACH, &raw const attach, size_of::<Attach>()) }).map(drop)
}

/// Sets `O_NONBLOCK`.
pub(crate) fn set_nonblocking(fd: impl AsFd) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(&fd)?;
    Ok(rustix::fs::fcntl_setfl(&fd, flags | rustix::fs::OFlags::NONBLOCK)?)
}

/// Enlarges a pipe, so that it takes `bytes` more.
pub(crate) fn grow_pipe(pipe: BorrowedFd<'_>, bytes: usize) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the command takes no pointer.
    let size = unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_GETPIPE_SZ) };
    let wanted = libc::c_int::try_from(bytes)
        .map_err(io::Error::other)?
        .saturating_add(size);
    // SAFETY: as above.
    match size >= 0 && unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, wanted) } >= 0 {
        true => Ok(()),
        false => Err(io::Error::last_os_error()),
    }
}

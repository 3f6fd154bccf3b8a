//! Calls of the terminal driver and the dynamic loader, and the setup of child processes.

#![allow(unsafe_code, reason = "each call has a SAFETY comment")]

use std::ffi::{CStr, OsStr, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Makes the kernel kill the child when the thread that starts it ends.
pub(crate) fn die_with_parent(command: &mut tokio::process::Command) {
    let arm = || -> std::io::Result<()> {
        Ok(rustix::process::set_parent_process_death_signal(Some(
            rustix::process::Signal::KILL,
        ))?)
    };
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(arm) };
}

/// Closes all file descriptors above standard error, which may be the caller's pipes and locks. Call it before this
/// process opens any.
pub(crate) fn close_inherited_files() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open = Vec::from_iter(entries.filter_map(|entry| entry.file_name().to_str()?.parse::<c_int>().ok()));
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
        // SAFETY: nothing in this process owns the descriptor. That of the listing is closed already.
        unsafe { libc::close(descriptor) };
    }
}

/// Returns the settings of standard input, if it is a terminal.
pub(crate) fn terminal_mode() -> Option<libc::termios> {
    // SAFETY: `termios` holds only integers, and the call writes only to it.
    unsafe {
        let mut mode = std::mem::zeroed();
        (libc::tcgetattr(libc::STDIN_FILENO, &raw mut mode) == 0).then_some(mode)
    }
}

/// Changes the settings of standard input. Returns false if the terminal is gone.
pub(crate) fn set_terminal_mode(mode: &libc::termios) -> bool {
    // SAFETY: the call only reads `mode`.
    unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, mode) == 0 }
}

/// Returns whether this is a background job, which the kernel stops if it reads or configures its terminal.
pub(crate) fn is_background_job() -> bool {
    // SAFETY: neither call takes a pointer.
    let (foreground, own) = unsafe { (libc::tcgetpgrp(libc::STDIN_FILENO), libc::getpgrp()) };
    foreground >= 0 && foreground != own
}

/// Returns the columns and rows of standard output, if it knows them.
pub(crate) fn terminal_size() -> Option<(usize, usize)> {
    let mut size = libc::winsize {
        ws_row: 0,
        ws_col: 0,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: this request writes one `winsize`.
    unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &raw mut size) };
    (size.ws_col > 0 && size.ws_row > 0).then_some((size.ws_col.into(), size.ws_row.into()))
}

/// Returns the loader and the shared libraries of this process, by the names under which they were opened.
/// `/proc/self/maps` has resolved the symlinks in those names.
pub(crate) fn shared_libraries() -> Vec<PathBuf> {
    unsafe extern "C" fn collect(info: *mut libc::dl_phdr_info, _: usize, found: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid `info`, whose name is null or a C string. `found` is the vector below.
        unsafe {
            let name = (*info).dlpi_name;
            let name = if name.is_null() { c"" } else { CStr::from_ptr(name) };
            (*found.cast::<Vec<PathBuf>>()).push(OsStr::from_bytes(name.to_bytes()).into());
        }
        0
    }
    let mut found: Vec<PathBuf> = Vec::new();
    // SAFETY: `found` outlives the call, and only the callback uses it meanwhile.
    unsafe { libc::dl_iterate_phdr(Some(collect), (&raw mut found).cast()) };
    // The first object is the program itself, and the vDSO has no path.
    found.into_iter().skip(1).filter(|path| path.is_absolute()).collect()
}

//! Tethers: idle processes that tie a loop device's life to that of a container.
//!
//! A device's holder stays bound until it is unbound explicitly, so a killed container would leave both on the host. A
//! tether keeps the holder open, and has the kernel unbind it at its last close. The device follows once it is unmounted.
//!
//! It is a process of its own because that last close can wait for the device's server. The keeper and the server would
//! wait for themselves, and the container's PID 1 closes its files before the kernel kills the server.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;

use foundation::helper::Helper;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;

use crate::error::about;
use crate::loop_device::Number;
use crate::os::{self, LoopCall};

/// The hidden subcommand that calls [`Tether::run`].
#[derive(Clone, Copy, Debug)]
pub struct Tether(pub Helper);

impl Tether {
    /// Runs `command` as the tether of `device`, unless it has one. Returns the tether's pid. Blocks.
    ///
    /// Use it only where the device's users end with the tether. Otherwise their device node could reach the number's
    /// next user. Detaching the device ends the tether, and must not happen during this call.
    pub fn start(&self, command: Command, device: &Path) -> io::Result<u32> {
        let number = Number::of(device).filter(|number| number.is_held());
        let holder = number.ok_or(ErrorKind::NotFound).map_err(io::Error::from);
        let holder = holder.map_err(about(device.display()))?.holder();
        match find(holder).next() {
            Some(pid) => Ok(pid.as_raw().cast_unsigned()),
            None => self.0.spawn(command, holder.open(false, 0)?),
        }
    }

    /// Runs a tether, whose standard input is the holder, until SIGTERM.
    pub fn run() -> io::Result<()> {
        let stop = SigSet::from(Signal::SIGTERM);
        stop.thread_block()?;
        // The kernel defers the unbinding only if the holder is open twice.
        let second = File::open("/proc/self/fd/0").map_err(about("the holder"))?;
        os::loop_call(&second, LoopCall::ClearFd, 0).map_err(about("LOOP_CLR_FD"))?;
        drop(second);
        stop.wait()?;
        Ok(())
    }
}

/// Ends the tether of `holder`, if there is one.
pub(crate) fn end(holder: Number) {
    for pid in find(holder) {
        // It may have ended already.
        let _ = kill(pid, Signal::SIGTERM);
    }
}

/// Reads only links, because the command line or the files of a process can wait for a stalled device.
fn find(holder: Number) -> impl Iterator<Item = Pid> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(move |process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let stdin = fs::read_link(process.path().join("fd/0")).ok()?;
        (stdin == holder.path()).then_some(Pid::from_raw(pid))
    })
}

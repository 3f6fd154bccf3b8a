//! Short-lived processes for the loop driver's calls.
//!
//! These calls wait for the server's answers, and cannot be killed meanwhile. In the server, they would block its
//! replacement. In any holder of the FUSE descriptor, they would keep the kernel from aborting an abandoned connection.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::process::{Child, Command, Stdio};

use rustix::fs::{Mode, OFlags, openat};

use crate::loop_device;

/// `JOB LABEL`. It turns the keeper's subcommand into a job.
const VARIABLE: &str = "ENGENHO_LOOP_JOB";
const BUSY_EXIT_CODE: i32 = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Job {
    /// Binds the file of the FUSE mount that is the standard input.
    Bind,
    Resize,
    /// Flushes and unbinds a device that is not mounted.
    Unbind,
    /// Unbinds a failed device when its last user closes it.
    Abandon,
}

impl Job {
    pub(crate) fn spawn(self, mut command: Command, label: &str, stdin: Stdio) -> io::Result<Child> {
        command.env(VARIABLE, format!("{self:?} {label}"));
        command
            .stdin(stdin)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
    }
}

pub(crate) fn wait(child: Child) -> io::Result<()> {
    let output = child.wait_with_output()?;
    match (output.status.code(), String::from_utf8_lossy(&output.stderr).trim()) {
        (Some(0), _) => Ok(()),
        (Some(BUSY_EXIT_CODE), cause) => Err(io::Error::new(ErrorKind::ResourceBusy, cause)),
        (_, "") => Err(io::Error::other(format!("the loop job ended with {}", output.status))),
        (_, cause) => Err(io::Error::other(cause)),
    }
}

/// Runs the job and exits, if this process is one.
pub(crate) fn run_if_asked() {
    let Ok(job) = std::env::var(VARIABLE) else {
        return;
    };
    let _ = rustix::thread::set_name(c"engenho-loop");
    let Err(error) = run(&job) else {
        std::process::exit(0);
    };
    let _ = writeln!(io::stderr(), "{error}");
    std::process::exit(if error.kind() == ErrorKind::ResourceBusy {
        BUSY_EXIT_CODE
    } else {
        1
    });
}

fn run(job: &str) -> io::Result<()> {
    match job.split_once(' ') {
        Some(("Bind", label)) => {
            let file = openat(io::stdin(), label, OFlags::RDWR | OFlags::DIRECT, Mode::empty())?;
            loop_device::bind_held(&File::from(file))
        }
        Some(("Resize", label)) => loop_device::resize(label),
        Some(("Unbind", label)) => loop_device::unbind(label, true),
        Some(("Abandon", label)) => loop_device::unbind(label, false),
        _ => Err(io::Error::other(format!("unknown loop job {job:?}"))),
    }
}

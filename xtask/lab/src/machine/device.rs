//! The device below a machine's disk: a FUSE file that can hang, fail or be slow. The layouts are those of `linux/fuse.h`.
//!
//! The server is a process of its own, because a process that waits for its own FUSE reply cannot be killed. If the
//! server dies, the kernel fails all requests, so nothing stays hung.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::io::Errno;
use rustix::mount::MountFlags;
use serde::{Deserialize, Serialize};

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FUSE_BIG_WRITES: u32 = 1 << 5;
const FOPEN_DIRECT_IO: u32 = 1;
/// `fuse_in_header` and `fuse_write_in`.
const HEAD_BYTES: usize = 80;
const WRITE_BYTES_MAX: u32 = 128 << 10;
/// Attributes never expire, so that other programs can list loop devices while this one hangs.
const VALID_S: u64 = 1 << 30;

/// A fault of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeviceFault {
    /// No request finishes.
    Hang,
    /// Requests finish until the next cache flush, which does not.
    HangFlush,
    /// Every request fails with `EIO`.
    Fail,
    /// Each cache flush takes this many milliseconds. An fsync needs one or two.
    SlowFlush(u64),
}

/// Arguments of the hidden command `device`, whose standard input is the FUSE connection.
#[derive(clap::Args)]
pub(crate) struct Args {
    image: PathBuf,
}

/// Sets or ends the fault of an image's device.
pub(crate) fn set_fault(image: &Path, fault: Option<DeviceFault>) -> anyhow::Result<()> {
    let staged = image.with_extension("staged");
    fs::write(&staged, serde_json::to_vec(&fault)?)?;
    Ok(fs::rename(staged, image.with_extension("fault"))?)
}

fn fault(image: &Path) -> Option<DeviceFault> {
    serde_json::from_slice(&fs::read(image.with_extension("fault")).ok()?).ok()?
}

/// Serves an image at the file `path`, until that is unmounted and closed.
pub(crate) fn mount(image: &Path, path: &Path) -> anyhow::Result<()> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse");
    let fuse = fuse.context("failed to open /dev/fuse")?;
    File::create(path)?;
    let fd = fuse.as_raw_fd();
    let options = CString::new(format!("fd={fd},rootmode=100000,user_id=0,group_id=0,allow_other"))?;
    rustix::mount::mount("disk", path, "fuse", MountFlags::NOATIME, options.as_c_str())
        .context("failed to mount a FUSE file")?;
    // A real device does not wait for a busy processor.
    let started = Command::new("nice")
        .args(["-n-15", "setsid", "--fork"])
        .arg(std::env::current_exe()?)
        .args(["device".as_ref(), image])
        .stdin(fuse)
        .stdout(Stdio::null())
        .status()?;
    ensure!(started.success(), "failed to start the server of {}", path.display());
    Ok(())
}

/// Answers requests, one at a time.
pub(crate) fn serve(args: &Args) -> anyhow::Result<()> {
    let mut fuse = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let image = File::options().read(true).write(true).open(&args.image)?;
    let mut request = vec![0; 2 * WRITE_BYTES_MAX as usize];
    loop {
        let length = match fuse.read(&mut request) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NODEV) => return Ok(()),
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::INTR)) => continue,
            length => length?,
        };
        let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|index| request[at + index]));
        let offset = u64::from_ne_bytes(std::array::from_fn(|index| request[48 + index]));
        let (opcode, size) = (word(4), word(56));
        let reply = match opcode {
            FORGET | BATCH_FORGET | INTERRUPT => continue,
            INIT => Ok(pack(&[], &[7, 22, 0, FUSE_BIG_WRITES, 0, WRITE_BYTES_MAX])),
            GETATTR => {
                let wide = [VALID_S, 0, 1, image.metadata()?.len(), 0, 0, 0, 0];
                Ok(pack(&wide, &[0, 0, 0, 0o100_600, 1, 0, 0, 0, 4096, 0]))
            }
            OPEN => Ok(pack(&[0], &[FOPEN_DIRECT_IO, 0])),
            READ | WRITE | FSYNC if !suffer(&args.image, opcode == FSYNC) => Err(Errno::IO),
            READ => {
                let mut data = vec![0; size as usize];
                let read = image.read_exact_at(&mut data, offset);
                read.map(|()| data).map_err(|_| Errno::IO)
            }
            WRITE => {
                let written = image.write_all_at(&request[HEAD_BYTES..length], offset);
                written.map(|()| pack(&[], &[size, 0])).map_err(|_| Errno::IO)
            }
            FSYNC | RELEASE => Ok(Vec::new()),
            _ => Err(Errno::NOSYS),
        };
        let (code, body) = reply.map_or_else(|errno| (-errno.raw_os_error(), Vec::new()), |body| (0, body));
        let head = pack(&[], &[16 + body.len() as u32, code.cast_unsigned()]);
        // After an error, the kernel has ended the request.
        let _ = fuse.write(&[&head[..], &request[8..16], &body[..]].concat());
    }
}

/// Delays a request as the current fault demands. Returns false if it must fail.
fn suffer(image: &Path, is_flush: bool) -> bool {
    loop {
        match (fault(image), is_flush) {
            (Some(DeviceFault::Hang), _) | (Some(DeviceFault::HangFlush), true) => sleep(Duration::from_millis(50)),
            (Some(DeviceFault::SlowFlush(ms)), true) => {
                sleep(Duration::from_millis(ms));
                return true;
            }
            (fault, _) => return fault != Some(DeviceFault::Fail),
        }
    }
}

/// Encodes a structure of 64-bit fields that are followed by 32-bit fields.
fn pack(wide: &[u64], narrow: &[u32]) -> Vec<u8> {
    let wide = wide.iter().flat_map(|field| field.to_ne_bytes());
    wide.chain(narrow.iter().flat_map(|field| field.to_ne_bytes()))
        .collect()
}

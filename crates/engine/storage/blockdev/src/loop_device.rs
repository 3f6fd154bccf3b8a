//! Loop devices: numbers, device nodes, binding and unbinding.
//!
//! A device is identified by its label, which is the name of its backing file, and never by a remembered number.
//!
//! Any process that can open a loop device can unbind it, such as a pod with a raw block volume, whose device node would
//! then reach the number's next user. So an empty loop device with the next number, the holder, keeps each one open.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::Wait;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

use crate::error::about;
use crate::frontend::SECTOR_BYTES;
use crate::os::{self, LoopCall};
use crate::tether;

const READ_ONLY: u32 = 1;
const AUTOCLEAR: u32 = 4;
const DIRECT_IO: u32 = 16;

/// Half of a device's number. Other programs take the lowest free number, and these fit with `loop.max_part=63`.
const PAIRS: Range<u32> = 512..8192;
const ATTEMPTS_MAX: usize = 64;
/// A device's share of the host's dirty pages, so that the writers of a stalled one are throttled before all others.
const DIRTY_PERCENT_MAX: u64 = 20;
/// A discard during a snapshot copies its range first, which must not look like a hung disk.
const DISCARD_BYTES_MAX: u64 = 256 << 20;
/// Completes a request on the CPU that submitted it. Otherwise each answer wakes ksoftirqd, which preempts the server.
const SUBMITTER_AFFINITY: u64 = 2;
/// The time that udev gets to close a device. After it, an unused device number is left behind.
const REMOVAL_MAX: Duration = Duration::from_secs(1);

/// The number of a loop device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Number(u32);

impl Number {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        path.to_str()?.strip_prefix("/dev/loop")?.parse().ok().map(Self)
    }

    pub(crate) fn path(self) -> PathBuf {
        format!("/dev/loop{}", self.0).into()
    }

    /// Reads from sysfs, which never waits for a server.
    fn attribute(self, name: &str) -> io::Result<String> {
        let path = format!("/sys/block/loop{}/{name}", self.0);
        Ok(fs::read_to_string(&path).map_err(about(&path))?.trim_end().to_owned())
    }

    pub(crate) fn size_bytes(self) -> io::Result<u64> {
        Ok(self.attribute("size")?.parse::<u64>().map_err(io::Error::other)? * 512)
    }

    /// Returns the numbers of completed reads, writes, discards and flushes. See the kernel's `block/stat.rst`.
    pub(crate) fn completed(self) -> io::Result<Vec<String>> {
        let stat = self.attribute("stat")?;
        let fields = stat.split_whitespace().enumerate();
        let counters = fields.filter(|(index, _)| [0, 4, 11, 15].contains(index));
        Ok(counters.map(|(_, count)| count.to_owned()).collect())
    }

    fn label(self) -> Option<String> {
        let path = self.attribute("loop/backing_file").ok()?;
        path.trim_end_matches(" (deleted)")
            .rsplit('/')
            .next()
            .map(str::to_owned)
    }

    pub(crate) fn holder(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) fn is_held(self) -> bool {
        self.holder().label() == Some(format!("loop{}", self.0))
    }

    /// Opens the device. Creates its node where `/dev` is not a devtmpfs, as in a container.
    pub(crate) fn open(self, is_writable: bool, flags: i32) -> io::Result<File> {
        let (path, numbers) = (self.path(), self.attribute("dev")?);
        let device = numbers
            .split_once(':')
            .and_then(|(major, minor)| Some(makedev(major.parse().ok()?, minor.parse().ok()?)));
        let open = || {
            let device = device.ok_or(ErrorKind::InvalidData)?;
            if !path.exists() {
                mknodat(CWD, &path, FileType::BlockDevice, Mode::RUSR | Mode::WUSR, device)?;
            }
            let node = fs::metadata(&path)?;
            if !node.file_type().is_block_device() || node.rdev() != device {
                return Err(io::Error::other(format!("it is not the block device {numbers}")));
            }
            File::options()
                .read(true)
                .write(is_writable)
                .custom_flags(flags)
                .open(&path)
        };
        open().map_err(about(path.display()))
    }

    /// Creates and binds the device. Fails with `ResourceBusy` if it is taken.
    fn bind(self, backing: &File, offset: u64, flags: u32) -> io::Result<File> {
        match os::loop_call(&control()?, LoopCall::Add, self.0) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(about("LOOP_CTL_ADD")(error)),
            _ => {}
        }
        let bind = || {
            let device = self.open(true, 0)?;
            os::loop_configure(&device, backing, SECTOR_BYTES as u32, offset, flags)
                .map_err(about("LOOP_CONFIGURE"))?;
            Ok(device)
        };
        bind().inspect_err(|_| self.remove(Duration::ZERO))
    }

    /// Deletes the device if it is unused. Returns whether it still exists.
    pub(crate) fn lingers(self) -> bool {
        // Removing a bound device would take its lock, whose holder may wait for a server.
        if self.label().is_none() {
            self.remove(Duration::ZERO);
        }
        self.attribute("dev").is_ok()
    }

    /// Deletes the device. The kernel refuses that while it is bound or open.
    fn remove(self, timeout: Duration) {
        let is_busy = || {
            let removed = control().and_then(|control| os::loop_call(&control, LoopCall::Remove, self.0));
            removed.is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
        };
        let _ = Wait::new("an unused loop device", timeout).block_until_true(|| !is_busy());
    }
}

pub(crate) fn control() -> io::Result<File> {
    const PATH: &str = "/dev/loop-control";
    File::options().read(true).write(true).open(PATH).map_err(about(PATH))
}

/// Lists the host's bound devices with their labels.
pub(crate) fn list() -> io::Result<Vec<(Number, String)>> {
    let describe = |entry: fs::DirEntry| {
        let number = Number(entry.file_name().to_str()?.strip_prefix("loop")?.parse().ok()?);
        Some((number, number.label()?))
    };
    let entries = fs::read_dir("/sys/block").map_err(about("/sys/block"))?;
    Ok(entries.flatten().filter_map(describe).collect())
}

pub(crate) fn find(label: &str) -> io::Result<Option<Number>> {
    Ok(list()?
        .into_iter()
        .find_map(|(number, other)| (other == label).then_some(number)))
}

/// Opens the device with `label`, if there is one. It cannot be bound to another file while it is open.
pub(crate) fn open(label: &str, flags: i32) -> io::Result<Option<(Number, File)>> {
    let Some(number) = find(label)? else {
        return Ok(None);
    };
    let device = number.open(false, flags)?;
    Ok((number.label().as_deref() == Some(label)).then_some((number, device)))
}

/// Calls `bind` with random numbers until one is free, so that a stale device node is unlikely to name any device.
fn with_free_number<T>(bind: impl Fn(Number) -> io::Result<T>) -> io::Result<T> {
    let numbers = (0..ATTEMPTS_MAX).map(|_| Number(2 * fastrand::u32(PAIRS)));
    let mut attempts = numbers
        .filter(|number| number.label().is_none() && number.holder().label().is_none())
        .map(bind);
    let settled = attempts.find(|result| {
        !result
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
    });
    settled.unwrap_or_else(|| Err(io::Error::other("no loop device is free")))
}

/// Binds a device with direct I/O, and its holder.
pub(crate) fn bind_held(backing: &File) -> io::Result<()> {
    with_free_number(|number| {
        let _device = number.bind(backing, 0, AUTOCLEAR | DIRECT_IO)?;
        // sysfs may be read-only.
        for (name, value) in [
            ("bdi/max_ratio", DIRTY_PERCENT_MAX),
            ("queue/discard_max_bytes", DISCARD_BYTES_MAX),
            ("queue/rq_affinity", SUBMITTER_AFFINITY),
        ] {
            let _ = fs::write(format!("/sys/block/loop{}/{name}", number.0), value.to_string());
        }
        // An offset beyond any end leaves the holder empty.
        number
            .holder()
            .bind(&number.open(false, 0)?, 1 << 62, READ_ONLY)
            .map(drop)
    })
}

/// Makes the device as large as its file.
pub(crate) fn resize(label: &str) -> io::Result<()> {
    let (_, device) = open(label, 0)?.ok_or(ErrorKind::NotFound)?;
    os::loop_call(&device, LoopCall::SetCapacity, 0)
}

/// Has the device unbound at its last close. A healthy one is flushed first, and is `ResourceBusy` while mounted.
pub(crate) fn unbind(label: &str, is_healthy: bool) -> io::Result<()> {
    let Some((number, device)) = open(label, if is_healthy { libc::O_EXCL } else { 0 })? else {
        return Ok(());
    };
    if is_healthy {
        device.sync_all().map_err(about("flush"))?;
    }
    os::loop_call(&device, LoopCall::ClearFd, 0)?;
    if number.is_held() {
        os::loop_call(&number.holder().open(false, 0)?, LoopCall::ClearFd, 0)?;
        tether::end(number.holder());
        number.holder().remove(REMOVAL_MAX);
    }
    drop(device);
    number.remove(REMOVAL_MAX);
    Ok(())
}

/// A regular file on a loop device. The kernel unbinds it when this is dropped and the device is unmounted.
#[derive(Debug)]
pub struct LoopFile {
    device: Option<File>,
    number: Number,
    path: PathBuf,
}

impl LoopFile {
    /// Binds `file` with the sector size of volumes. The device is read-only if the file is.
    pub fn attach(file: &File) -> io::Result<Self> {
        with_free_number(|number| {
            let (device, path) = (Some(number.bind(file, 0, AUTOCLEAR)?), number.path());
            Ok(Self { device, number, path })
        })
    }

    /// Returns the device node.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LoopFile {
    fn drop(&mut self) {
        drop(self.device.take());
        self.number.remove(REMOVAL_MAX);
    }
}

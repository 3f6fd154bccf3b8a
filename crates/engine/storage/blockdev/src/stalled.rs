//! Detection and abort of FUSE connections whose requests nobody answers.
//!
//! The kernel aborts a connection when its last descriptor is released. A process that waits for the device before
//! that, as in its own exit, waits for ever.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, major, minor, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::error::about;
use crate::loop_device::{self, Number};
use crate::os;

/// A device with requests that are not being answered.
#[derive(Debug)]
pub struct Stalled {
    /// The name that the device was attached with.
    pub name: String,
    /// The device node.
    pub path: PathBuf,
    number: Number,
    /// The connection's directory in fusectl. It never refers to a later connection with the same number.
    control: OwnedFd,
}

impl Stalled {
    /// Returns those of the devices with these [labels](crate::labels) that have waiting requests, and complete none
    /// for `patience`. Blocks for that long if any request waits.
    pub fn find(labels: &[String], patience: Duration) -> io::Result<Vec<Self>> {
        let mut waiting = Vec::new();
        for label in labels {
            if let Some(device) = Self::open(label)?
                && let Some(completed) = device.completed_while_waiting()
            {
                waiting.push((device, completed));
            }
        }
        if !waiting.is_empty() {
            std::thread::sleep(patience);
        }
        waiting.retain(|(device, before)| device.completed_while_waiting().as_ref() == Some(before));
        Ok(waiting.into_iter().map(|(device, _)| device).collect())
    }

    /// Fails all waiting and future I/O of the device, as a power cut would.
    pub fn abort(&self) -> io::Result<()> {
        let written = self.file("abort", OFlags::WRONLY).and_then(|mut file| file.write(b"1"));
        match written {
            // The connection has ended by itself.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            written => written.map(drop).map_err(about(self.path.display())),
        }
    }

    fn open(label: &str) -> io::Result<Option<Self>> {
        // While the device is open, it keeps its backing file, and that keeps the connection's number.
        let Some((number, device)) = loop_device::open(label, 0)? else {
            return Ok(None);
        };
        let backing = os::loop_backing_device(&device).map_err(about("LOOP_GET_STATUS64"))?;
        if major(backing) != 0 {
            return Ok(None);
        }
        let connections = fusectl().map_err(about("fusectl"))?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match openat(connections, minor(backing).to_string(), flags, Mode::empty()) {
            Ok(control) => Ok(Some(Self {
                name: label.rsplit(':').next().unwrap_or_default().to_owned(),
                path: number.path(),
                number,
                control,
            })),
            Err(rustix::io::Errno::NOENT) => Ok(None),
            Err(error) => Err(about("fusectl")(error.into())),
        }
    }

    fn file(&self, name: &str, access: OFlags) -> io::Result<File> {
        Ok(openat(&self.control, name, access | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Returns the counters of completed requests, or `None` if no request waits.
    fn completed_while_waiting(&self) -> Option<Vec<String>> {
        let waiting = io::read_to_string(self.file("waiting", OFlags::RDONLY).ok()?).ok()?;
        if waiting.trim().parse::<u64>().ok()? == 0 {
            return None;
        }
        self.number.completed().ok()
    }
}

/// Mounts fusectl in no namespace, because containers lack `/sys/fs/fuse/connections`.
fn fusectl() -> io::Result<OwnedFd> {
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    Ok(fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?)
}

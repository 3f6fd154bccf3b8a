//! The front end that puts a loop device on a FUSE file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::connection::Connection;
use crate::error::Error;
use crate::frontend::{Device, Frontend, Handler, SECTOR_BYTES, TAG_BYTES_MAX};
use crate::fuse;
use crate::handover::Descriptors;
use crate::idle::Idle;
use crate::job::Job;
use crate::loop_device::{self, Number};
use crate::server::Keeper;
use crate::shared::{Flag, Shared};
use crate::threads::Threads;

const NAME_BYTES_MAX: usize = 160;
const SIZE_BYTES_MAX: u64 = 1 << 60;

/// Block devices from FUSE and the loop driver, with one thread for each that is not idle.
pub struct FuseLoop {
    keeper: Keeper,
    prefix: String,
    idle: Arc<Idle<Connection>>,
    entries: Mutex<BTreeMap<String, Entry>>,
    /// Detached devices that were still open. A later detach deletes them.
    lingering: Mutex<Vec<Number>>,
}

#[derive(Clone)]
struct Entry {
    /// `engenho:OWNER:RANDOM:NAME`, which `losetup` shows. Each attachment has its own.
    label: String,
    number: Number,
    size_bytes: u64,
    /// `None` if the keeper and the server died together.
    connection: Option<Arc<Connection>>,
}

impl Entry {
    fn healthy(&self) -> Option<&Connection> {
        self.connection
            .as_deref()
            .filter(|connection| !connection.shared().is(Flag::Failed))
    }

    fn describe(&self, name: &str) -> Device {
        Device {
            name: name.to_owned(),
            tag: self
                .connection
                .as_ref()
                .map(|connection| connection.shared().tag())
                .unwrap_or_default(),
            path: self.number.path(),
            size_bytes: self.size_bytes,
            failed: self.healthy().is_none(),
        }
    }
}

/// Returns the start of the labels of `owner`. Containers on one host can have equal paths, so the inode counts too.
fn prefix(owner: &Path) -> io::Result<String> {
    let (path, status) = (owner.canonicalize()?, rustix::fs::stat(owner)?);
    let identity = format!("{} {} {}", status.st_dev, status.st_ino, path.display());
    Ok(format!(
        "engenho:{}:",
        &blake3::hash(identity.as_bytes()).to_hex()[..16]
    ))
}

/// Returns the labels of the bound loop devices of `owner`. No two attachments ever have the same label.
pub fn labels(owner: &Path) -> io::Result<Vec<String>> {
    match prefix(owner) {
        Ok(prefix) => {
            let all = loop_device::list()?.into_iter().map(|(_, label)| label);
            Ok(all.filter(|label| label.starts_with(&prefix)).collect())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Unbinds the loop devices that the servers of `owner` left behind. Call it after the keeper and the server have
/// ended, and before the directory is removed.
pub fn release_orphans(owner: &Path) -> io::Result<()> {
    labels(owner)?.iter().try_for_each(|label| release_orphan(label))
}

/// Unbinds the loop device with this [label](labels), if there is one. A device that is in use goes at its last close.
pub fn release_orphan(label: &str) -> io::Result<()> {
    loop_device::unbind(label, false)
}

fn validate(name: &str, tag: &[u8], size_bytes: u64) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let reason = if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        "the name must have 1 to 160 letters, digits, dots, dashes or underscores"
    } else if tag.len() > TAG_BYTES_MAX {
        "the tag is too long"
    } else if !(1..=SIZE_BYTES_MAX).contains(&size_bytes) || !size_bytes.is_multiple_of(SECTOR_BYTES) {
        "the size must be a positive number of sectors, and at most 1 EiB"
    } else {
        return Ok(());
    };
    Err(Error::Invalid {
        name: name.into(),
        reason,
    })
}

impl FuseLoop {
    /// Adopts the devices of earlier servers. Call it once in a process, and exit if it fails.
    ///
    /// `owner` is an existing directory that tells this member's loop devices from those of others on the host.
    pub fn new(keeper: Keeper, owner: &Path) -> Result<Self, Error> {
        Self::adopt(keeper, owner).map_err(Error::os("adopt", &owner.to_string_lossy()))
    }

    fn adopt(keeper: Keeper, owner: &Path) -> io::Result<Self> {
        let (prefix, mut kept) = (prefix(owner)?, keeper.kept());
        let idle = Idle::start("idle devices", Threads::new("block device"))?;
        let mut entries = BTreeMap::new();
        for (number, label) in loop_device::list()? {
            let name = label.rsplit(':').next().unwrap_or_default().to_owned();
            let connection = match kept.get(&label) {
                Some(files) if Shared::open(&files.memory)?.is(Flag::Attached) => kept
                    .remove(&label)
                    .map(|files| Connection::start(files, &idle))
                    .transpose()?,
                _ if label.starts_with(&prefix) && number.is_held() && !entries.contains_key(&name) => None,
                _ => continue,
            };
            let size_bytes = number.size_bytes()?;
            entries.insert(
                name,
                Entry {
                    label,
                    number,
                    size_bytes,
                    connection,
                },
            );
        }
        // The others were being attached or detached.
        for label in kept.keys() {
            keeper.forget(label);
        }
        Ok(Self {
            keeper,
            prefix,
            idle,
            entries: Mutex::new(entries),
            lingering: Mutex::default(),
        })
    }

    fn entry(&self, name: &str) -> Result<Entry, Error> {
        let entry = self.entries.lock().get(name).cloned();
        entry.ok_or_else(|| Error::NotFound { name: name.into() })
    }

    fn create(&self, label: String, tag: &[u8], size_bytes: u64) -> io::Result<Entry> {
        let ((fuse, mount), memory) = (fuse::mount()?, Shared::create(size_bytes, tag)?);
        let files = Arc::new(Descriptors { fuse, memory });
        let connection = Connection::start(files.clone(), &self.idle)?;
        let bind = || -> io::Result<Number> {
            self.keeper.keep(&label, files)?;
            self.keeper.run(Job::Bind, &label, mount.into())?;
            loop_device::find(&label)?.ok_or_else(|| io::Error::other("the loop device is not in /sys/block"))
        };
        let number = bind().inspect_err(|_| {
            connection.close();
            self.keeper.forget(&label);
        })?;
        connection.shared().set(Flag::Attached);
        Ok(Entry {
            label,
            number,
            size_bytes,
            connection: Some(connection),
        })
    }
}

impl Frontend for FuseLoop {
    fn attach(&self, name: &str, tag: &[u8], size_bytes: u64) -> Result<Device, Error> {
        validate(name, tag, size_bytes)?;
        if self.entry(name).is_ok() {
            return Err(Error::Exists { name: name.into() });
        }
        let label = format!("{}{:016x}:{name}", self.prefix, fastrand::u64(..));
        let entry = self.create(label, tag, size_bytes).map_err(Error::os("create", name))?;
        let device = entry.describe(name);
        self.entries.lock().insert(name.to_owned(), entry);
        Ok(device)
    }

    fn devices(&self) -> Vec<Device> {
        self.entries
            .lock()
            .iter()
            .map(|(name, entry)| entry.describe(name))
            .collect()
    }

    fn serve(&self, name: &str, handler: Handler) -> Result<(), Error> {
        if let Some(connection) = self.entry(name)?.healthy() {
            connection.serve(handler);
        }
        Ok(())
    }

    fn thread_failure(&self) -> Option<String> {
        self.idle.threads.first_failure()
    }

    fn unblock(&self, name: &str, blocked_max: Duration) {
        if let Some(connection) = self.entry(name).ok().and_then(|entry| entry.connection) {
            connection.unblock(blocked_max);
        }
    }

    fn set_tag(&self, name: &str, tag: &[u8]) -> Result<(), Error> {
        validate(name, tag, SECTOR_BYTES)?;
        let connection = self
            .entry(name)?
            .connection
            .ok_or_else(|| Error::Failed { name: name.into() })?;
        let mut shared = connection.shared();
        let size_bytes = shared.size_bytes();
        shared.store(size_bytes, tag);
        Ok(())
    }

    fn grow(&self, name: &str, size_bytes: u64) -> Result<(), Error> {
        validate(name, &[], size_bytes)?;
        let entry = self.entry(name)?;
        if entry.size_bytes >= size_bytes {
            return Ok(());
        }
        let connection = entry.healthy().ok_or_else(|| Error::Failed { name: name.into() })?;
        let grow = || {
            connection.extend(size_bytes)?;
            self.keeper.run(Job::Resize, &entry.label, Stdio::null())?;
            match entry.number.size_bytes()? {
                actual if actual < size_bytes => Err(io::Error::other(format!("it still has {actual} bytes"))),
                actual => Ok(actual),
            }
        };
        let actual = grow().map_err(Error::os("grow", name))?;
        if let Some(entry) = self.entries.lock().get_mut(name) {
            entry.size_bytes = actual;
        }
        Ok(())
    }

    fn fail(&self, name: &str) {
        if let Some(connection) = self.entry(name).ok().and_then(|entry| entry.connection) {
            connection.fail();
        }
    }

    fn detach(&self, name: &str) -> Result<(), Error> {
        let Ok(entry) = self.entry(name) else {
            return Ok(());
        };
        let run = |job| self.keeper.run(job, &entry.label, Stdio::null());
        // The device can also fail during the flush.
        let unbound = match entry.healthy().map(|_| run(Job::Unbind)) {
            Some(result) if result.is_ok() || entry.healthy().is_some() => result,
            _ => run(Job::Abandon),
        };
        unbound.map_err(|error| match error.kind() {
            ErrorKind::ResourceBusy => Error::Busy { name: name.into() },
            _ => Error::os("detach", name)(error),
        })?;
        if let Some(connection) = &entry.connection {
            connection.close();
        }
        self.keeper.forget(&entry.label);
        self.entries.lock().remove(name);
        let mut lingering = self.lingering.lock();
        lingering.push(entry.number);
        lingering.retain(|number| number.lingers());
        Ok(())
    }
}

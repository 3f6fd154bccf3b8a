//! The promise file, with which a waiting machine remembers across restarts that its secret may already have a cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::Hash32;
use revoada_log::Disk;

use super::greeting::Promise;

const FILE_BYTES_MAX: u64 = 256;

/// The promise for one secret. A promise is visible only once it is on disk, and is never withdrawn.
pub(super) struct PromiseFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    promise: Mutex<Option<Promise>>,
}

impl PromiseFile {
    pub(crate) fn path(dir: &Path, secret: Hash32) -> PathBuf {
        dir.join(format!("promise-{}", secret.short()))
    }

    /// Reads the file. A damaged one is an error, because it may have held any promise.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        let parse = |raw: Vec<u8>| match std::str::from_utf8(&raw).ok()?.trim_end().split_once(' ')? {
            ("founder", key) => key.parse().ok().map(Promise::Founder),
            ("cluster", id) => id.parse().ok().map(Promise::Cluster),
            _ => None,
        };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file is damaged");
        let raw = revoada_log::read_file(&*disk, &path, FILE_BYTES_MAX)?;
        let promise = Mutex::new(raw.map(|raw| parse(raw).ok_or_else(damaged)).transpose()?);
        Ok(Self { disk, path, promise })
    }

    pub(crate) fn get(&self) -> Option<Promise> {
        *self.promise.lock()
    }

    /// Stores `new` unless there is a promise already. Only a cluster replaces a founder.
    pub(crate) async fn make(self: &Arc<Self>, new: Promise) -> io::Result<()> {
        let file = Arc::clone(self);
        crate::blocking::run(move || file.write(new)).await?
    }

    fn write(&self, new: Promise) -> io::Result<()> {
        let mut promise = self.promise.lock();
        let text = match (*promise, new) {
            (None, Promise::Founder(key)) => format!("founder {key}\n"),
            (None | Some(Promise::Founder(_)), Promise::Cluster(id)) => format!("cluster {id}\n"),
            _ => return Ok(()),
        };
        #[cfg(feature = "mutations")]
        if sim_mutation::is("forget-promise") {
            *promise = Some(new);
            return Ok(());
        }
        revoada_log::write_file(&*self.disk, &self.path, text.as_bytes())?;
        *promise = Some(new);
        Ok(())
    }
}

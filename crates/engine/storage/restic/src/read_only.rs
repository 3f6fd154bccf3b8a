//! A view of a storage that refuses every change.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use rustic_core::Id;

use crate::error::{Error, Result};
use crate::storage::Storage;

pub(crate) struct ReadOnly(pub Arc<dyn Storage>);

impl ReadOnly {
    fn refuse(&self, name: &str) -> Result<()> {
        Err(Error::Storage(format!(
            "failed to change {name}: the backup repository {} is open read-only",
            self.location()
        )))
    }
}

impl Storage for ReadOnly {
    fn location(&self) -> String {
        self.0.location()
    }

    fn is_empty(&self) -> Result<bool> {
        self.0.is_empty()
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        self.0.list(folder)
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        self.0.read(name, range)
    }

    fn write(&self, name: &str, _: Bytes) -> Result<()> {
        self.refuse(name)
    }

    fn write_if_absent(&self, name: &str, _: Bytes) -> Result<()> {
        self.refuse(name)
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.refuse(name)
    }

    fn is_read_only(&self) -> bool {
        true
    }

    fn is_remote(&self) -> bool {
        self.0.is_remote()
    }

    fn cancellable(&self, is_cancelled: &Arc<AtomicBool>) -> Option<Arc<dyn Storage>> {
        Some(Arc::new(Self(self.0.cancellable(is_cancelled)?)))
    }
}

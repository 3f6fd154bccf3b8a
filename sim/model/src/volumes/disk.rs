//! A disk with a write cache, for a volume of one byte.

use bytes::Bytes;
use engenho_replication::{Disk, DiskError, Regions, Seed, SnapshotReport};

#[derive(Clone, Default, Hash)]
pub(crate) struct ByteDisk {
    metadata: Option<Vec<u8>>,
    is_marked: bool,
    cached: u8,
    pub durable: u8,
}

impl ByteDisk {
    pub(crate) fn cut_power(&mut self) {
        self.cached = self.durable;
    }
}

impl Disk for ByteDisk {
    fn load(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(self.metadata.clone())
    }

    fn save(&mut self, metadata: &[u8]) -> Result<(), DiskError> {
        self.metadata = Some(metadata.to_vec());
        Ok(())
    }

    fn create(&mut self, _: u64, _: Option<&Seed>, metadata: &[u8]) -> Result<(), DiskError> {
        self.save(metadata)
    }

    fn remove(&mut self) -> Result<(), DiskError> {
        *self = Self::default();
        Ok(())
    }

    fn grow(&mut self, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn read(&mut self, _: u64, _: u64) -> Result<Bytes, DiskError> {
        Ok(vec![self.cached].into())
    }

    fn read_verified(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        self.read(offset, length)
    }

    fn write(&mut self, _: u64, data: &[u8]) -> Result<(), DiskError> {
        self.cached = data[0];
        Ok(())
    }

    fn discard(&mut self, offset: u64, _: u64) -> Result<(), DiskError> {
        self.write(offset, &[0])
    }

    fn replace(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.write(offset, data)
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.durable = self.cached;
        Ok(())
    }

    fn allocated(&mut self) -> Result<Regions, DiskError> {
        Ok((self.cached != 0).then_some(0).into_iter().collect())
    }

    fn marked(&mut self) -> Result<Regions, DiskError> {
        Ok(self.is_marked.then_some(0).into_iter().collect())
    }

    fn mark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        self.is_marked |= regions.contains(0);
        Ok(())
    }

    fn unmark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        self.is_marked &= !regions.contains(0);
        Ok(())
    }

    fn snapshots(&mut self) -> Result<Vec<SnapshotReport>, DiskError> {
        Ok(Vec::new())
    }

    fn take_snapshot(&mut self, _: &str, _: u64) -> Result<(), DiskError> {
        Err(DiskError::Io("the model has no snapshots".to_owned()))
    }

    fn delete_snapshot(&mut self, _: &str) -> Result<(), DiskError> {
        Ok(())
    }
}

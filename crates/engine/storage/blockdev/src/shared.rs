//! The state of a device that outlives its server, in a memfd: size, flags, tag and the requests in flight.
//!
//! The kernel copies each request straight into this memory, so no moment exists at which only the server has it.
//! Adjacent releases inherit each other's memory: a change of the layout needs a new [`MAGIC`], and a reader for this one.

use std::fs::File;
use std::io::{self, IoSliceMut, Read as _};
use std::ops::Range;
use std::sync::atomic::{Ordering, fence};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use crate::frontend::{IN_FLIGHT_MAX, REQUEST_BYTES_MAX};
use crate::fuse::{self, HEAD_BYTES, Head};
use crate::os::{Mapping, PAGE_BYTES};

const MAGIC: &[u8; 8] = b"ENGBLK01";
/// The byte that selects the current copy of the settings.
const SELECTOR: usize = 8;
/// Two copies of the settings: the size, the tag's length and the tag.
const SETTINGS: [usize; 2] = [32, 2064];
/// Each slot holds the head of a request, and the position of its data.
const SLOTS: usize = 4096;
const SLOT_BYTES: usize = HEAD_BYTES + 8;
/// The start of the data of writes. It is aligned for every page size.
const DATA: usize = 64 << 10;
/// The limit for writes in flight, and again for reads.
const DATA_BYTES: usize = 4 << 20;

/// A flag that is never cleared. The value is its position.
#[derive(Clone, Copy)]
pub(crate) enum Flag {
    Attached = 9,
    Failed = 10,
}

/// An unanswered request.
#[derive(Clone)]
pub(crate) struct Pending {
    pub(crate) head: Head,
    slot: usize,
    data: Range<usize>,
}

pub(crate) struct Shared {
    memory: Mapping,
    /// Sorted by the position of the data.
    pending: Vec<Pending>,
    pinned_end: usize,
}

impl Shared {
    /// Creates the memory of a new device.
    pub(crate) fn create(size_bytes: u64, tag: &[u8]) -> io::Result<File> {
        let file = File::from(memfd_create(
            c"block-requests",
            MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
        )?);
        file.set_len((DATA + DATA_BYTES) as u64)?;
        fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SHRINK)?;
        Mapping::new(&file)?[..MAGIC.len()].copy_from_slice(MAGIC);
        Self::open(&file)?.store(size_bytes, tag);
        Ok(file)
    }

    pub(crate) fn open(file: &File) -> io::Result<Self> {
        let mut memory = Mapping::new(file)?;
        if memory.len() != DATA + DATA_BYTES || !memory.starts_with(MAGIC) {
            return Err(io::Error::other("its shared memory has the layout of another release"));
        }
        memory.pin(0..SLOTS + IN_FLIGHT_MAX * SLOT_BYTES);
        Ok(Self {
            memory,
            pending: Vec::with_capacity(IN_FLIGHT_MAX),
            pinned_end: DATA,
        })
    }

    fn bytes<const N: usize>(&self, at: usize) -> [u8; N] {
        std::array::from_fn(|index| self.memory[at + index])
    }

    fn number(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.bytes(at))
    }

    fn put(&mut self, at: usize, bytes: &[u8]) {
        self.memory[at..][..bytes.len()].copy_from_slice(bytes);
    }

    pub(crate) fn is(&self, flag: Flag) -> bool {
        self.memory[flag as usize] != 0
    }

    pub(crate) fn set(&mut self, flag: Flag) {
        self.memory[flag as usize] = 1;
    }

    fn settings(&self) -> usize {
        SETTINGS[usize::from(self.memory[SELECTOR])]
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.number(self.settings())
    }

    pub(crate) fn tag(&self) -> Vec<u8> {
        let at = self.settings();
        self.memory[at + 16..][..self.number(at + 8) as usize].to_vec()
    }

    /// Replaces the settings. A kill leaves the old or the new ones.
    pub(crate) fn store(&mut self, size_bytes: u64, tag: &[u8]) {
        let next = self.memory[SELECTOR] ^ 1;
        let at = SETTINGS[usize::from(next)];
        self.put(at, &size_bytes.to_le_bytes());
        self.put(at + 8, &(tag.len() as u64).to_le_bytes());
        self.put(at + 16, tag);
        fence(Ordering::SeqCst);
        self.memory[SELECTOR] = next;
    }

    pub(crate) fn data(&self, request: &Pending) -> &[u8] {
        &self.memory[request.data.clone()]
    }

    /// Marks the request in `slot` as unanswered.
    fn occupy(&mut self, slot: usize) -> Pending {
        let at = SLOTS + slot * SLOT_BYTES;
        let (head, start) = (Head(self.bytes(at)), self.number(at + HEAD_BYTES) as usize);
        let request = Pending {
            head,
            slot,
            data: start..start + head.data_bytes(),
        };
        let index = self.pending.partition_point(|other| other.data.start < start);
        self.pending.insert(index, request.clone());
        request
    }

    /// Returns the requests that an earlier server left unanswered, oldest first.
    ///
    /// The kernel decides which they are. A mark of our own could not be set atomically with the answer, and an answered
    /// write that is served again could overwrite a later one.
    pub(crate) fn recover(&mut self, fuse: &File) -> io::Result<Vec<Pending>> {
        let mut requests = Vec::new();
        for slot in 0..IN_FLIGHT_MAX {
            let head = Head(self.bytes(SLOTS + slot * SLOT_BYTES));
            if head.unique() != 0 && fuse::is_pending(fuse, &head)? {
                requests.push(self.occupy(slot));
            }
        }
        requests.sort_by_key(|request| request.head.unique());
        Ok(requests)
    }

    /// Returns a free slot, and the lowest position at which the longest request fits.
    fn room(&self) -> Option<(usize, usize)> {
        let (mut used, mut start, mut read_bytes) = (0_u64, DATA, 0);
        for request in &self.pending {
            used |= 1 << request.slot;
            read_bytes += request.head.read_bytes();
            if !request.data.is_empty() && request.data.start < start + REQUEST_BYTES_MAX {
                start = request.data.end.next_multiple_of(PAGE_BYTES);
            }
        }
        let slot = used.trailing_ones() as usize;
        let fits = start + REQUEST_BYTES_MAX <= self.memory.len() && read_bytes + REQUEST_BYTES_MAX <= DATA_BYTES;
        (slot < IN_FLIGHT_MAX && fits).then_some((slot, start))
    }

    /// Reads the next request. Returns `None` if there is no room until another is answered.
    pub(crate) fn receive(&mut self, mut fuse: &File) -> io::Result<Option<Pending>> {
        let Some((slot, start)) = self.room() else {
            return Ok(None);
        };
        let (at, end) = (SLOTS + slot * SLOT_BYTES, start + REQUEST_BYTES_MAX);
        if end > self.pinned_end {
            // If the kernel needs a page fault while SIGKILL is pending, it fails the request with EIO.
            self.memory.pin(self.pinned_end..end);
            self.pinned_end = end;
        }
        self.put(at + HEAD_BYTES, &(start as u64).to_le_bytes());
        let (front, data) = self.memory[..end].split_at_mut(start);
        match fuse.read_vectored(&mut [IoSliceMut::new(&mut front[at..at + HEAD_BYTES]), IoSliceMut::new(data)])? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(Some(self.occupy(slot))),
        }
    }

    /// Frees the slot of a request, unless it is answered. Answer it before the next [`Shared::receive`].
    pub(crate) fn take(&mut self, unique: u64) -> Option<Head> {
        let index = self
            .pending
            .iter()
            .position(|request| request.head.unique() == unique)?;
        Some(self.pending.remove(index).head)
    }

    /// [`Shared::take`] for all requests.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Head> {
        self.pending.drain(..).map(|request| request.head)
    }

    /// Frees the memory for data, unless a request is in flight. Returns whether it did.
    pub(crate) fn trim(&mut self) -> bool {
        if self.pending.is_empty() {
            self.memory.release(DATA);
            self.pinned_end = DATA;
        }
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::FileExt as _;

    use proptest::prelude::*;

    use super::*;
    use crate::frontend::TAG_BYTES_MAX;

    #[test]
    fn layout_1_is_read_and_others_are_refused() {
        let mut file = tempfile::tempfile().unwrap();
        file.set_len(4_259_840).unwrap();
        file.write_all(b"ENGBLK01\0\x01\0").unwrap();
        file.write_all_at(b"\0\x02\0\0\0\0\0\0\x03\0\0\0\0\0\0\0tag", 32)
            .unwrap();
        file.write_all_at(&84_u32.to_ne_bytes(), 4184).unwrap();
        file.write_all_at(&65536_u64.to_le_bytes(), 4264).unwrap();
        file.write_all_at(b"data", 65536).unwrap();
        let mut shared = Shared::open(&file).unwrap();
        assert_eq!((shared.size_bytes(), shared.tag()), (512, b"tag".to_vec()));
        assert!(shared.is(Flag::Attached) && !shared.is(Flag::Failed));
        shared.store(1024, &[9; TAG_BYTES_MAX]);
        assert_eq!(shared.bytes(SLOTS), [0; HEAD_BYTES]);
        let request = shared.occupy(1);
        assert_eq!(shared.data(&request), b"data");
        drop(shared);
        file.write_all_at(b"2", 7).unwrap();
        assert!(Shared::open(&file).is_err());
    }

    proptest! {
        #[test]
        fn room_never_overlaps_an_unanswered_request(
            steps in prop::collection::vec((prop_oneof![8 => 0..9_usize, 1 => 0..=1024_usize], 0..150_usize), 0..200),
        ) {
            let mut shared = Shared::open(&Shared::create(512, b"").unwrap()).unwrap();
            for (sectors, answered) in steps {
                if answered < shared.pending.len() {
                    shared.pending.remove(answered);
                }
                let Some((slot, start)) = shared.room() else {
                    prop_assert!(shared.pending.len() >= 4);
                    continue;
                };
                for Pending { slot: other, data, .. } in &shared.pending {
                    prop_assert!(*other != slot);
                    prop_assert!(data.is_empty() || data.end <= start || data.start >= start + REQUEST_BYTES_MAX);
                }
                let at = SLOTS + slot * SLOT_BYTES;
                shared.put(at, &((HEAD_BYTES + sectors * 512) as u32).to_ne_bytes());
                shared.put(at + HEAD_BYTES, &(start as u64).to_le_bytes());
                shared.occupy(slot);
            }
        }
    }
}

//! Pool of buffers for the data of large writes.
//!
//! They bypass the allocator, which would keep their pages resident for as long as the device's threads live.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::frontend::REQUEST_BYTES_MAX;
use crate::os::Mapping;

/// The longest data that goes to the heap.
const HEAP_BYTES_MAX: usize = 32 << 10;
/// The most unused buffers that are kept.
const FREE_MAX: usize = 16;

#[derive(Clone, Default)]
pub(crate) struct Buffers(Arc<Mutex<Vec<Mapping>>>);

/// A buffer in use. Dropping it returns it to the pool.
struct Buffer {
    memory: Option<Mapping>,
    length: usize,
    pool: Buffers,
}

impl Buffers {
    /// Returns a copy of `data`.
    pub(crate) fn copy(&self, data: &[u8]) -> Bytes {
        let length = data.len();
        let take = || self.0.lock().pop();
        if (HEAP_BYTES_MAX + 1..=REQUEST_BYTES_MAX).contains(&length)
            && let Some(mut memory) = take().or_else(|| Mapping::anonymous(REQUEST_BYTES_MAX).ok())
        {
            memory[..length].copy_from_slice(data);
            return Bytes::from_owner(Buffer {
                memory: Some(memory),
                length,
                pool: self.clone(),
            });
        }
        Bytes::copy_from_slice(data)
    }

    /// Frees the unused buffers.
    pub(crate) fn trim(&self) {
        self.0.lock().clear();
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self.memory.as_ref().map_or(&[], |memory| &memory[..self.length])
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut free = self.pool.0.lock();
        if free.len() < FREE_MAX {
            free.extend(self.memory.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_only_after_its_last_slice_is_dropped() {
        let pool = Buffers::default();
        let slice = pool.copy(&vec![1; REQUEST_BYTES_MAX]).slice(..3);
        let others: Vec<_> = (0..=FREE_MAX).map(|_| pool.copy(&vec![2; 40_000])).collect();
        pool.trim();
        assert_eq!(slice[..], [1; 3]);
        let address = slice.as_ptr();
        drop(slice);
        let reused = pool.copy(&vec![3; 50_000]);
        assert!(reused.as_ptr() == address && reused == vec![3; 50_000]);
        drop(others);
        assert_eq!(pool.0.lock().len(), FREE_MAX);
    }
}

//! Calls of mimalloc and `madvise(2)`.

#![allow(unsafe_code, reason = "each call has a SAFETY comment")]

use std::alloc::{GlobalAlloc, Layout};
use std::io;

use mimalloc::MiMalloc;

use super::code_pages::CleanPages;

/// Size above which the kernel zeroes a block, page by page on first use. mimalloc would write to all of it, although
/// a QUIC endpoint uses little of its 3 MB receive buffer.
const EAGER_ZERO_BYTES_MAX: usize = 2 << 20;
/// A multiple of the page size of every supported kernel.
const PAGE_BYTES_MAX: usize = 64 << 10;

unsafe extern "C" {
    // SAFETY: this is the signature in mimalloc.h, and any thread may call the function at any time.
    safe fn mi_collect(force: bool);
}

pub(super) fn collect() {
    mi_collect(true);
}

/// Removes pages from the page tables.
pub(super) fn discard(pages: &CleanPages) -> io::Result<()> {
    let addresses = pages.addresses();
    let start = std::ptr::without_provenance_mut(addresses.start);
    // SAFETY: the pages equal their file's, so the next access maps the same bytes.
    match unsafe { libc::madvise(start, addresses.len(), libc::MADV_DONTNEED) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The global allocator of the `engenho` binary.
pub struct Allocator;

// SAFETY: every block is mimalloc's, and each method has the contract of the one that it calls.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() <= EAGER_ZERO_BYTES_MAX {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc(layout) };
        if !block.is_null() {
            // SAFETY: the block is new and large, and mimalloc maps only private anonymous memory.
            unsafe { zero_lazily(block, layout.size()) };
        }
        block
    }
}

/// Zeroes a block by discarding its whole pages.
///
/// # Safety
/// The caller owns the block, which is private anonymous memory of at least twice [`PAGE_BYTES_MAX`].
unsafe fn zero_lazily(block: *mut u8, bytes: usize) {
    let start = block.addr().wrapping_neg() % PAGE_BYTES_MAX;
    let end = bytes - (bytes - start) % PAGE_BYTES_MAX;
    // SAFETY: `start < end <= bytes`.
    unsafe {
        // The call fails for locked pages, and some emulators ignore it. This byte shows whether it had an effect.
        let witness = block.add(end - 1);
        witness.write_volatile(1);
        let advised = libc::madvise(block.add(start).cast(), end - start, libc::MADV_DONTNEED);
        let is_discarded = advised == 0 && witness.read_volatile() == 0;
        block.write_bytes(0, if is_discarded { start } else { end });
        block.add(end).write_bytes(0, bytes - end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lazy_zeroing_equals_a_fill_at_every_alignment() {
        let mut memory = vec![7_u8; 6 * PAGE_BYTES_MAX];
        let aligned = memory.as_ptr().align_offset(PAGE_BYTES_MAX);
        let edges = [0, 1, 4096, PAGE_BYTES_MAX - 1];
        for (offset, extra) in edges.into_iter().flat_map(|offset| edges.map(|extra| (offset, extra))) {
            let (start, bytes) = (aligned + offset, 2 * PAGE_BYTES_MAX + extra);
            memory.fill(7);
            let mut expected = memory.clone();
            expected[start..][..bytes].fill(0);
            // SAFETY: the range is inside the vector.
            unsafe { zero_lazily(memory.as_mut_ptr().add(start), bytes) };
            assert!(memory == expected, "{bytes} bytes at {offset}");
        }
    }
}

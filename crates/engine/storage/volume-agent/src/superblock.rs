//! Recognition of a device's content by its first block. Unlike blkid, it tells an empty device from a damaged one.

/// Size of a block in our file systems. The first one holds the superblock, which mkfs completes last.
pub(crate) const BLOCK_BYTES: usize = 4096;

const EXT4_BLOCKS_LOW: usize = 0x404;
const EXT4_LOG_BLOCK_SIZE: usize = 0x418;
const EXT4_BLOCKS_PER_GROUP: usize = 0x420;
const EXT4_MAGIC: usize = 0x438;
const EXT4_INCOMPAT: usize = 0x460;
const EXT4_INCOMPAT_RECOVER: u8 = 4;
const EXT4_INCOMPAT_META_BG: u8 = 0x10;
const EXT4_RESERVED_GDT_BLOCKS: usize = 0x4ce;
const EXT4_DESCRIPTOR_SIZE: usize = 0x4fe;
const EXT4_BLOCKS_HIGH: usize = 0x550;
const XFS_BLOCK_SIZE: usize = 4;
const XFS_BLOCKS: usize = 8;
const XFS_IN_PROGRESS: usize = 126;

/// A supported file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Ext4,
    Xfs,
}

/// The content of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// Nothing, or the work of an interrupted mkfs.
    Empty,
    FileSystem {
        kind: Kind,
        size_bytes: u64,
    },
    Unknown,
}

impl Content {
    pub(crate) fn of(block: &[u8; BLOCK_BYTES]) -> Self {
        let word = |at: usize| [block[at], block[at + 1], block[at + 2], block[at + 3]];
        let little = |at| u32::from_le_bytes(word(at));
        let big = |at| u64::from(u32::from_be_bytes(word(at)));
        let is_xfs = block.starts_with(b"XFSB");
        if block.iter().all(|byte| *byte == 0) || is_xfs && block[XFS_IN_PROGRESS] == 1 {
            Self::Empty
        } else if is_xfs {
            let blocks = big(XFS_BLOCKS) << 32 | big(XFS_BLOCKS + 4);
            Self::FileSystem {
                kind: Kind::Xfs,
                size_bytes: blocks.saturating_mul(big(XFS_BLOCK_SIZE)),
            }
        } else if block[EXT4_MAGIC..].starts_with(&[0x53, 0xef]) {
            let blocks = u64::from(little(EXT4_BLOCKS_HIGH)) << 32 | u64::from(little(EXT4_BLOCKS_LOW));
            Self::FileSystem {
                kind: Kind::Ext4,
                size_bytes: blocks.saturating_mul(1024 << little(EXT4_LOG_BLOCK_SIZE).min(6)),
            }
        } else {
            Self::Unknown
        }
    }
}

/// Returns whether the journal of an ext4 file system has to be replayed.
pub(crate) fn needs_recovery(block: &[u8; BLOCK_BYTES]) -> bool {
    block[EXT4_INCOMPAT] & EXT4_INCOMPAT_RECOVER != 0
}

/// Returns the size up to which resize2fs grows an unmounted ext4 without moving any of its blocks. Beyond it, the
/// group descriptors no longer fit into the blocks that mkfs reserved for them.
pub(crate) fn growth_in_place_max(block: &[u8; BLOCK_BYTES]) -> u64 {
    let Content::FileSystem { size_bytes, .. } = Content::of(block) else {
        return 0;
    };
    if block[EXT4_INCOMPAT] & EXT4_INCOMPAT_META_BG != 0 {
        return u64::MAX;
    }
    let short = |at: usize| u64::from(u16::from_le_bytes([block[at], block[at + 1]]));
    let block_bytes = 1024 << short(EXT4_LOG_BLOCK_SIZE).min(6);
    let group_blocks = short(EXT4_BLOCKS_PER_GROUP) | short(EXT4_BLOCKS_PER_GROUP + 2) << 16;
    let groups = block_bytes / short(EXT4_DESCRIPTOR_SIZE).max(32);
    // The part of the file system that one block of descriptors covers.
    let span_bytes = (groups * group_blocks * block_bytes).max(1);
    let spans = size_bytes.div_ceil(span_bytes);
    spans
        .saturating_add(short(EXT4_RESERVED_GDT_BLOCKS))
        .saturating_mul(span_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn one_set_byte_makes_a_device_not_empty(at in 0..BLOCK_BYTES, byte in 1..=u8::MAX) {
            let mut block = [0; BLOCK_BYTES];
            block[at] = byte;
            assert_eq!(Content::of(&block), Content::Unknown);
        }

        #[test]
        fn damaged_superblock_is_still_a_file_system(fill in 2..=u8::MAX) {
            for (at, magic) in [(0, &b"XFSB"[..]), (EXT4_MAGIC, &[0x53, 0xef])] {
                let mut block = [fill; BLOCK_BYTES];
                block[at..][..magic.len()].copy_from_slice(magic);
                assert!(matches!(Content::of(&block), Content::FileSystem { .. }));
            }
        }

        #[test]
        fn growth_limit_is_never_below_the_size(noise in proptest::collection::vec(0..=u8::MAX, 512)) {
            let mut block = [0; BLOCK_BYTES];
            block[0x400..0x600].copy_from_slice(&noise);
            block[EXT4_MAGIC..][..2].copy_from_slice(&[0x53, 0xef]);
            let limit = growth_in_place_max(&block);
            assert!(matches!(Content::of(&block), Content::FileSystem { size_bytes, .. } if size_bytes <= limit));
        }
    }
}

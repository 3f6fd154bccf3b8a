//! Limits and timeouts. No timeout affects safety.

/// The unit of bitmaps, digests and copies. It is part of the stored format and of the wire format.
pub const REGION_BYTES: u64 = 1 << 20;
/// The unit of checksums. It is part of the stored format.
pub const BLOCK_BYTES: u64 = 4096;
/// The largest volume. Its bitmaps fit into one message.
pub const VOLUME_BYTES_MAX: u64 = 16 << 40;
/// The largest read or write.
pub const IO_BYTES_MAX: u64 = 4 << 20;
/// The largest encoded message.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Settings of the state machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Tuning {
    /// [`REGION_BYTES`], except in tests.
    pub region_bytes: u64,
    /// [`BLOCK_BYTES`], except in tests.
    pub block_bytes: u64,
    /// The time for which a replica may be disconnected before the primary asks to drop it.
    pub absent_ms: u64,
    /// The time for which a connected replica may owe an answer without progress before the primary asks to drop it.
    pub silent_ms: u64,
    /// The interval of pings on an idle connection.
    pub ping_ms: u64,
    /// The interval at which flushed regions leave the bitmap.
    pub checkpoint_ms: u64,
    /// The number of written regions that starts a checkpoint early. It limits the work of a failover.
    pub hot_regions_max: u64,
    /// The delay before another attempt at a snapshot or at an unreadable region, and the lifetime of a disk fault.
    pub retry_ms: u64,
    /// The rate of resyncs and scrubs.
    pub copy_bytes_per_second: u64,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            region_bytes: REGION_BYTES,
            block_bytes: BLOCK_BYTES,
            absent_ms: 5_000,
            silent_ms: 15_000,
            ping_ms: 3_000,
            checkpoint_ms: 5_000,
            hot_regions_max: 2_048,
            retry_ms: 30_000,
            copy_bytes_per_second: 64 << 20,
        }
    }
}

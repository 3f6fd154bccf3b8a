//! Warning of a nearly full copy-on-write file system. There, the Raft log's reserve does not keep the member running.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use foundation::finding::Finding;
use foundation::human::bytes;

use super::Context;

const INTERVAL: Duration = Duration::from_secs(30);
/// The warning starts below this much free space, or below a tenth of a smaller disk.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// The `f_type` of each file system that can fail a write to preallocated space.
const COPY_ON_WRITE: [(u32, &str); 2] = [(0x9123_683e, "Btrfs"), (0x2fc1_2fc1, "ZFS")];

/// Starts checking the file system of the data directory.
pub(crate) fn start(cx: &Context<'_>) {
    let directory = cx.config.data_dir.clone();
    let findings = Arc::clone(&cx.findings);
    let member = cx.member.clone();
    let monitor = async move {
        loop {
            let directory = directory.clone();
            let found = tokio::task::spawn_blocking(move || check(&directory)).await;
            findings.set("disk space", found.ok().flatten());
            member.tick(INTERVAL).await;
        }
    };
    cx.supervise("disk space monitor", Box::pin(monitor));
}

/// Blocks.
fn check(directory: &Path) -> Option<Finding> {
    // The type is signed, and of 32 bits on some platforms.
    let kind = rustix::fs::statfs(directory).ok()?.f_type as u32;
    let stat = rustix::fs::statvfs(directory).ok()?;
    let [free, capacity] = [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
    describe(kind, free, capacity)
}

fn describe(kind: u32, free_bytes: u64, capacity_bytes: u64) -> Option<Finding> {
    let (_, name) = COPY_ON_WRITE.iter().find(|(magic, _)| *magic == kind)?;
    let limit_bytes = FREE_BYTES_MIN.min(capacity_bytes / 10);
    (free_bytes < limit_bytes).then(|| {
        let message = format!(
            "the data directory has less than {} free, and on a full {name} this member can exit",
            bytes(limit_bytes)
        );
        Finding::warning("DiskLow", message, "free some space")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nearly_full_copy_on_write_disk_is_warned_of() {
        let [(btrfs, _), (zfs, _)] = COPY_ON_WRITE;
        let ext4 = 0xef53;
        for (kind, free_mib, capacity_mib, warns) in [
            (btrfs, 2_047, 100_000, true),
            (btrfs, 2_048, 100_000, false),
            (zfs, 99, 1_000, true),
            (zfs, 101, 1_000, false),
            (ext4, 1, 1_000, false),
        ] {
            let warning = describe(kind, free_mib << 20, capacity_mib << 20);
            assert_eq!(warning.is_some(), warns, "{kind:x} {free_mib}");
        }
    }
}

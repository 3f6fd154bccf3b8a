//! Summary of a local tree, from its metadata alone.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};

/// Facts about the entries below a directory. The directory itself is left out, because a rename changes its ctime.
#[derive(Default)]
pub(super) struct Summary {
    /// The sum of all sizes and ctimes, which changes with any write, rename or removal.
    sum: u64,
    pub largest_bytes: u64,
    pub has_hard_links: bool,
}

impl Summary {
    pub(crate) fn of(root: &Path) -> Result<Self> {
        let (mut summary, mut waiting) = (Self::default(), vec![root.to_owned()]);
        while let Some(directory) = waiting.pop() {
            let failed = || format!("failed to read {}", directory.display());
            for entry in fs::read_dir(&directory).with_context(failed)? {
                let entry = entry.with_context(failed)?;
                let stat = entry.metadata().with_context(failed)?;
                let changed_ns = stat.ctime().wrapping_mul(1_000_000_000).wrapping_add(stat.ctime_nsec());
                summary.sum = summary.sum.wrapping_add_signed(changed_ns).wrapping_add(stat.size());
                if stat.is_dir() {
                    waiting.push(entry.path());
                } else {
                    summary.largest_bytes = summary.largest_bytes.max(stat.blocks().saturating_mul(512));
                    summary.has_hard_links |= stat.nlink() > 1;
                }
            }
        }
        Ok(summary)
    }

    pub(crate) fn fingerprint(&self) -> String {
        format!("{:016x}", self.sum)
    }
}

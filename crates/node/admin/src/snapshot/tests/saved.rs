//! The order of saved snapshots.

use std::path::PathBuf;

use crate::snapshot::SnapshotFile;

/// How far ahead of the clock a snapshot may be dated.
const FUTURE_MS: u64 = 60 * 60 * 1000;

#[test]
fn snapshot_from_before_the_clock_was_set_back_is_not_the_newest() {
    let order = |created_ms| {
        let (path, bytes) = (PathBuf::new(), 0);
        SnapshotFile {
            path,
            created_ms,
            bytes,
        }
        .order(FUTURE_MS)
    };
    assert!([order(9 * FUTURE_MS), order(1), order(FUTURE_MS + 1)].is_sorted());
}

//! Read-only salvage of the intact entries of a corrupt WAL.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::disk::Disk;
use crate::files::read_file;
use crate::frame::{self, ParsedFrame};
use crate::record::{Record, Records};
use crate::segment::{self, SEGMENT_BYTES_MAX, SEGMENT_HEADER};

/// Returns the entries of all frames in `dir` with valid checksums, by index. Corruption leaves gaps. An entry before a
/// gap may have been overwritten later by a leader, so it was not necessarily committed.
pub fn read_intact_entries(disk: &dyn Disk, dir: &Path) -> io::Result<BTreeMap<u64, Bytes>> {
    let names = match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    let mut seqs: Vec<u64> = names.iter().filter_map(|name| segment::parse_name(name)).collect();
    seqs.sort_unstable();
    let mut entries = BTreeMap::new();
    for seq in seqs {
        let bytes = Bytes::from(read_file(disk, &segment::path(dir, seq), SEGMENT_BYTES_MAX)?.unwrap_or_default());
        let mut from = SEGMENT_HEADER;
        while let Some(ParsedFrame::Frame { payload, next }) =
            frame::find_valid(&bytes, from, seq).map(|at| frame::parse(&bytes, at, seq))
        {
            for (_, record) in Records::new(payload).map_while(Result::ok) {
                match record {
                    Record::Entry { index, data } => {
                        entries.split_off(&index);
                        entries.insert(index, bytes.slice_ref(data));
                    }
                    Record::TruncateAfter { last_kept } => {
                        entries.split_off(&last_kept.map_or(0, |last| last.saturating_add(1)));
                    }
                    Record::PurgeTo { .. } | Record::State { .. } | Record::Base { .. } => {}
                }
            }
            from = next;
        }
    }
    Ok(entries)
}

//! The reading of kept values for a request.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use engenho_apiserver::Status;
use engenho_apiserver::storage::{Storage, parse_stored};
use serde_json::Value;

use crate::segment::{Located, Owner, Row, Segment, Values};

/// Maximum size of the decompressed blocks that one request keeps.
const CACHE_BYTES_MAX: usize = 8 << 20;

/// The place of a change's values.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    block: Arc<(Arc<Segment>, Located)>,
    index: usize,
}

/// Calls `visit` with the changes of some owners in a segment. Those of each owner come in order.
pub(crate) fn scan(
    segment: &Arc<Segment>,
    is_wanted: impl Fn(&Owner) -> bool,
    mut visit: impl FnMut(Row, Place),
) -> Result<(), Status> {
    if !segment.owners.keys().any(&is_wanted) {
        return Ok(());
    }
    let (reader, blocks) = segment.blocks(is_wanted).map_err(unreadable)?;
    for block in blocks {
        let rows = reader.rows(&block).map_err(unreadable)?;
        let block = Arc::new((Arc::clone(segment), block));
        for (index, row) in rows.into_iter().enumerate() {
            let block = Arc::clone(&block);
            visit(row, Place { block, index });
        }
    }
    Ok(())
}

pub(crate) fn unreadable(error: io::Error) -> Status {
    Status::service_unavailable(&format!("failed to read the history: {error}; try again"))
}

/// A loader of values, with a cache of blocks.
pub(crate) struct Loader {
    storage: Storage,
    /// By the segment's first revision and the block's offset.
    blocks: BTreeMap<(u64, u64), Vec<Values>>,
    bytes: usize,
}

impl Loader {
    pub(crate) fn new(storage: Storage) -> Self {
        let blocks = BTreeMap::new();
        Self {
            storage,
            blocks,
            bytes: 0,
        }
    }

    pub(crate) fn values(&mut self, place: &Place) -> Result<Values, Status> {
        let (segment, block) = &*place.block;
        let id = (segment.after(), block.offset());
        if !self.blocks.contains_key(&id) {
            if self.bytes > CACHE_BYTES_MAX {
                (self.blocks, self.bytes) = Default::default();
            }
            let changes = segment.reader().and_then(|reader| reader.block(block)?.unpack());
            let values = Vec::from_iter(changes.map_err(unreadable)?.into_iter().map(|(_, values)| values));
            self.bytes += values.iter().flatten().map(Bytes::len).sum::<usize>();
            self.blocks.insert(id, values);
        }
        let values = self.blocks.get(&id).and_then(|values| values.get(place.index));
        values
            .cloned()
            .ok_or_else(|| unreadable(io::ErrorKind::InvalidData.into()))
    }

    /// Returns the JSON in a stored value.
    pub(crate) fn json(&self, key: &str, value: &Bytes, revision: u64) -> Result<Bytes, Status> {
        self.storage.open_value(key.as_bytes(), value, revision)
    }

    /// Returns the object before and after a change, each null if it is not kept.
    pub(crate) fn objects(&self, row: &Row, [before, after]: &Values) -> Result<[Value; 2], Status> {
        let parse = |value: &Bytes, revision| match value.is_empty() {
            true => Ok(Value::Null),
            false => parse_stored(&self.json(&row.key, value, revision)?),
        };
        Ok([parse(before, row.before_revision)?, parse(after, row.revision)?])
    }
}

/// Runs work that reads the disk.
pub(crate) async fn blocking<T: Send + 'static>(
    permit: &Arc<foundation::sync::Slot>,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    // The work outlives a request that times out, and keeps its permit meanwhile.
    let permit = Arc::clone(permit);
    let done = tokio::task::spawn_blocking(move || (work(), permit).0);
    done.await.map_err(Status::internal)?
}

//! Cache of the decoded objects that admission reads for many writes: Namespaces, ServiceAccounts and PriorityClasses.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::{Stored, parse_stored};
use crate::object::without_managed_fields;
use crate::status::Status;

const OBJECTS_MAX: usize = 32;
const OBJECT_BYTES_MAX: usize = 4096;

/// The most recently decoded objects, newest first. They are found by their bytes, so none is ever stale.
#[derive(Default)]
pub struct DecodedCache(Mutex<Vec<(Box<[u8]>, Arc<Value>)>>);

impl DecodedCache {
    /// Decodes an object without its managedFields.
    pub fn get(&self, stored: &Stored) -> Result<Arc<Value>, Status> {
        let json = &*stored.bytes;
        if let Some((_, object)) = self.0.lock().iter().find(|(known, _)| **known == *json) {
            return Ok(Arc::clone(object));
        }
        let object = Arc::new(parse_stored(&without_managed_fields(json))?);
        if json.len() <= OBJECT_BYTES_MAX {
            let mut objects = self.0.lock();
            objects.truncate(OBJECTS_MAX - 1);
            objects.insert(0, (json.into(), Arc::clone(&object)));
        }
        Ok(object)
    }
}

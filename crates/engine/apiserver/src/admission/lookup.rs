//! Read access to the local store for admission plugins, in place of upstream's listers.

use std::sync::Arc;

use engenho_admission::Lookup;
use serde_json::Value;

use crate::base::projection::locate;
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::{Stored, parse_stored};

/// API version of every kind that admission plugins read.
const VERSION: &str = "v1";

/// [`Lookup`] over the local replica.
pub(super) struct StoreLookup<'a>(pub &'a Context);

impl StoreLookup<'_> {
    fn one(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Stored>, Status> {
        let Some(resource) = self.0.catalog.resource(group, VERSION, plural) else {
            return Ok(None);
        };
        self.0.storage().get(&resource.storage_key(namespace, name))
    }

    fn all(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Stored>, Status> {
        let Some(resource) = self.0.catalog.resource(group, VERSION, plural) else {
            return Ok(Vec::new());
        };
        let storage = self.0.storage();
        let found = storage.list(&resource.storage_namespace_prefix(namespace))?.kvs;
        found.iter().map(|kv| storage.open(kv)).collect()
    }
}

impl Lookup for StoreLookup<'_> {
    type Error = Status;

    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        let found = self.one(group, plural, namespace, name)?;
        found.as_ref().map(|stored| parse_stored(&stored.bytes)).transpose()
    }

    fn list(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Value>, Status> {
        let found = self.all(group, plural, namespace)?;
        found.iter().map(|stored| parse_stored(&stored.bytes)).collect()
    }

    fn get_shared(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Arc<Value>>, Status> {
        let found = self.one(group, plural, namespace, name)?;
        found
            .as_ref()
            .map(|stored| self.0.server.decoded.get(stored))
            .transpose()
    }

    fn list_shared(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
        let found = self.all(group, plural, namespace)?;
        found.iter().map(|stored| self.0.server.decoded.get(stored)).collect()
    }

    fn labels(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Value, Status> {
        let found = self.one(group, plural, namespace, name)?;
        let labels = found.and_then(|stored| Some(stored.bytes.slice(locate(&stored.bytes, &["metadata", "labels"])?)));
        labels.map_or(Ok(Value::Null), |labels| parse_stored(&labels))
    }
}

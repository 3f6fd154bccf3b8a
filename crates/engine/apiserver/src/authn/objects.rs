//! Lookup of the objects that tokens are bound to: ServiceAccounts, Pods, Secrets and Nodes.

use engenho_authn::Objects;
use serde_json::Value;

use crate::context::ServerState;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// Core group objects in the local replica.
pub(super) struct StoredObjects<'a> {
    server: &'a ServerState,
}

impl<'a> StoredObjects<'a> {
    pub(crate) fn new(server: &'a ServerState) -> Self {
        Self { server }
    }
}

impl Objects for StoredObjects<'_> {
    type Error = Status;

    fn get(&self, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        let catalog = self.server.catalog();
        let Some(resource) = catalog.resource("", "v1", plural) else {
            return Ok(None);
        };
        // An invalid name or namespace could address another object's storage key.
        if name.is_empty()
            || name.contains('/')
            || namespace.contains('/')
            || resource.namespaced == namespace.is_empty()
        {
            return Ok(None);
        }
        let stored = self.server.storage.get(&resource.storage_key(namespace, name))?;
        stored.map(|stored| parse_stored(&stored.bytes)).transpose()
    }
}

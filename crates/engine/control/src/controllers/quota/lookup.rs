//! Reads from the local replica for the usage calculation that this controller shares with admission.

use engenho_admission::Lookup;
use engenho_controller_runtime::{Client, ControlError};
use serde_json::Value;

/// The stored objects. A resource that is not served has none.
pub(super) struct StoreLookup<'a>(pub &'a Client);

impl Lookup for StoreLookup<'_> {
    type Error = ControlError;

    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Result<Option<Value>, ControlError> {
        let catalog = self.0.api().catalog();
        let Some(resource) = catalog.preferred(group, plural) else {
            return Ok(None);
        };
        let found = self.0.stored_at(resource.storage_key(namespace, name).as_bytes())?;
        Ok(found.map(|(_, object)| object))
    }

    fn list(&self, group: &str, plural: &str, namespace: &str) -> Result<Vec<Value>, ControlError> {
        match self.0.api().catalog().preferred(group, plural) {
            Some(resource) if resource.namespaced => self.0.stored(&resource.storage_namespace_prefix(namespace)),
            Some(resource) => self.0.stored(&resource.storage_prefix()),
            None => Ok(Vec::new()),
        }
    }
}

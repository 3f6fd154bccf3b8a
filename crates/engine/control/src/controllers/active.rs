//! Listing of active (not terminating) Namespaces.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlError};
use serde_json::Value;

/// Storage key prefix of Namespaces.
pub(super) const PREFIX: &str = storage_key::NAMESPACES;

/// Returns the names of the Namespaces that are not terminating, read from the local replica.
pub(super) fn active(client: &Client) -> Result<Vec<String>, ControlError> {
    Ok(names(&client.stored(PREFIX)?))
}

/// The result of [`active`], for a controller that reconciles far more often than Namespaces change.
#[derive(Default)]
pub(super) struct Cached {
    revisions: Vec<u64>,
    names: Vec<String>,
}

impl Cached {
    /// Returns the current names, and decodes the Namespaces only if one has changed.
    pub fn get(&mut self, client: &Client) -> Result<Vec<String>, ControlError> {
        if Self::read(client, false)?.revisions != self.revisions {
            *self = Self::read(client, true)?;
        }
        Ok(self.names.clone())
    }

    fn read(client: &Client, with_names: bool) -> Result<Self, ControlError> {
        let mut revisions = Vec::new();
        let namespaces = client.stored_where(PREFIX, |kv| {
            revisions.push(kv.mod_revision);
            with_names
        })?;
        Ok(Self {
            revisions,
            names: names(&namespaces),
        })
    }
}

fn names(namespaces: &[Value]) -> Vec<String> {
    let names = namespaces.iter().filter(|namespace| is_active(namespace));
    let names = names.filter_map(|namespace| namespace["metadata"]["name"].as_str());
    names.map(str::to_owned).collect()
}

fn is_active(namespace: &Value) -> bool {
    namespace["metadata"]["deletionTimestamp"].is_null() && namespace["status"]["phase"] != "Terminating"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn terminating_namespace_is_not_active() {
        assert!(is_active(
            &json!({"metadata": {"name": "a"}, "status": {"phase": "Active"}})
        ));
        assert!(!is_active(
            &json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:20Z"}})
        ));
        assert!(!is_active(&json!({"metadata": {}, "status": {"phase": "Terminating"}})));
    }
}

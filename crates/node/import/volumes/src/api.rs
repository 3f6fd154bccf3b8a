//! Reading of the core API group.

use anyhow::Result;
use engenho_apimachinery::json::{items, text};
use futures_util::future::BoxFuture;
use serde_json::Value;

/// A receiver of a list's objects.
pub type Visitor<'a> = &'a mut (dyn FnMut(&Value) + Send);

/// Read-only access to a cluster. Paths are relative to `/api/v1`.
pub trait CoreReader: Send + Sync {
    /// Returns an object, which must exist.
    fn object<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Value>>;

    /// Visits the objects of a collection.
    fn each<'a>(&'a self, path: &'a str, visit: Visitor<'a>) -> BoxFuture<'a, Result<()>>;
}

/// Returns a pod's claim volumes, as pairs of the volume's name and the claim's `NAMESPACE/NAME`.
pub(crate) fn claims_of(pod: &Value) -> Vec<(&str, String)> {
    let claims = items(&pod["spec"]["volumes"]).iter().filter_map(|volume| {
        let name = text(&volume["name"]);
        let claim = match volume["ephemeral"].is_object() {
            true => format!("{}-{name}", text(&pod["metadata"]["name"])),
            false => volume["persistentVolumeClaim"]["claimName"].as_str()?.to_owned(),
        };
        Some((name, format!("{}/{claim}", text(&pod["metadata"]["namespace"]))))
    });
    claims.collect()
}

//! Resolution of Secrets that hold references. The API server fetches the values, and the kubelet keeps them in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::secret_references::{ANNOTATION, RESOLVE_PARAMETER};
use engenho_client::{Client, Error, Kind};
use http::Method;
use k8s_openapi::api::core::v1::Secret;

use crate::VolumeError;
use crate::api::with_timeout;

/// Returns whether a Secret's values have to be resolved.
pub fn has_references(secret: &Secret) -> bool {
    let annotations = secret.metadata.annotations.as_ref();
    annotations
        .and_then(|all| all.get(ANNOTATION))
        .is_some_and(|value| value == "true")
}

/// Returns a plain Secret as it is, and any other with the current values of its references.
///
/// # Errors
/// A source is down or refuses. The message names the reference.
pub async fn resolve_values(client: &Client, secret: Arc<Secret>) -> Result<Arc<Secret>, VolumeError> {
    if !has_references(&secret) {
        return Ok(secret);
    }
    let namespace = secret.metadata.namespace.as_deref().unwrap_or_default();
    let name = secret.metadata.name.as_deref().unwrap_or_default();
    let path = format!(
        "{}?{RESOLVE_PARAMETER}=true",
        client.namespaced::<Secret>(namespace).path(name)?
    );
    let json = with_timeout(client.request(Method::GET, &path, None)).await?;
    let resolved = Secret::from_json(&json).map_err(Error::Decode)?;
    if has_references(&resolved) {
        return Err(VolumeError::Api(format!(
            "the API server cannot resolve the references of Secret {name}: upgrade all members"
        )));
    }
    Ok(Arc::new(resolved))
}

/// Fetches the values of the Secret that a volume's `field` refers to by namespace and name. Without one, there are none.
pub(crate) async fn read(
    client: &Client,
    reference: Option<&(String, String)>,
    field: &str,
) -> Result<BTreeMap<String, String>, VolumeError> {
    let Some((namespace, name)) = reference else {
        return Ok(BTreeMap::new());
    };
    let secret = with_timeout(client.namespaced::<Secret>(namespace).or_stale().get(name)).await;
    let refused = |error| VolumeError::Api(format!("fetching {field} {namespace}/{name} failed: {error}"));
    let secret = resolve_values(client, secret.map_err(refused)?.into()).await;
    let data = secret.map_err(refused)?.data.clone().unwrap_or_default().into_iter();
    Ok(data
        .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
        .collect())
}

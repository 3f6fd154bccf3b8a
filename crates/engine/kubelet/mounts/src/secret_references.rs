//! Resolution of Secrets that hold references. The API server fetches the values, and the kubelet keeps them in memory.

use std::sync::Arc;

use engenho_apimachinery::secret_references::{ANNOTATION, RESOLVE_PARAMETER};
use k8s_openapi::api::core::v1::Secret;
use kube::{Client, ResourceExt};

use crate::VolumeError;
use crate::api::with_timeout;

/// Returns whether a Secret's values have to be resolved.
pub fn has_references(secret: &Secret) -> bool {
    secret
        .annotations()
        .get(ANNOTATION)
        .is_some_and(|value| value == "true")
}

/// Returns a plain Secret as it is, and any other with the current values of its references.
///
/// # Errors
/// A source is down or refuses. The message names the reference.
pub async fn resolve(client: &Client, secret: Arc<Secret>) -> Result<Arc<Secret>, VolumeError> {
    if !has_references(&secret) {
        return Ok(secret);
    }
    let (namespace, name) = (secret.namespace().unwrap_or_default(), secret.name_any());
    let request = http::Request::get(format!(
        "/api/v1/namespaces/{namespace}/secrets/{name}?{RESOLVE_PARAMETER}=true"
    ));
    let request = request.body(Vec::new()).map_err(kube::Error::HttpError)?;
    let resolved: Secret = with_timeout(client.request(request)).await?;
    match has_references(&resolved) {
        true => Err(VolumeError::Api(format!(
            "the API server cannot resolve the references of Secret {name}: upgrade all members"
        ))),
        false => Ok(Arc::new(resolved)),
    }
}

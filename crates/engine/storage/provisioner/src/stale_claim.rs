//! Admission of a new PersistentVolume that names a deleted claim, as a saved one does when it is applied again.

use engenho_apiserver::Status;
use engenho_apiserver::extension::Write;
use engenho_controller_runtime::Kind;
use engenho_volume_api::handle_of;
use engenho_volumes::storage::claim_ref;
use http::Method;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde_json::Value;

use crate::admission::CONTROLLER;
use crate::deleted::keep;

/// Refuses a volume of a built-in provisioner that would be released, and its data deleted, as soon as it exists.
pub(crate) async fn check(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    if write.old.is_some() || write.user().user == CONTROLLER {
        return Ok(());
    }
    let Ok(volume) = PersistentVolume::from_json(object.to_string().as_bytes()) else {
        return Ok(());
    };
    let is_built_in = handle_of(&volume).is_some() || keep::directory_of(&volume).is_some();
    let claim = claim_ref(&volume).filter(|_| is_built_in && keep::policy(&volume) == "Delete");
    let Some(uid) = claim
        .and_then(|claim| claim.uid.as_deref())
        .filter(|uid| !uid.is_empty())
    else {
        return Ok(());
    };
    let part = |field: &str| object["spec"]["claimRef"][field].as_str().filter(|text| is_name(text));
    if let (Some(namespace), Some(name)) = (part("namespace"), part("name")) {
        // The local replica may not have a new claim yet.
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
        let server = write.server();
        let reader = (CONTROLLER, "system:masters");
        let (code, found) = server.request(reader, Method::GET, &path, &Value::Null).await?;
        if !matches!(code, 200 | 404) {
            return Err(Status::internal(format!(
                "failed to read the claim {namespace}/{name}: status {code}"
            )));
        }
        if found["metadata"]["uid"] == uid {
            return Ok(());
        }
    }
    Err(write.forbidden(
        object,
        "no claim has the UID in spec.claimRef, so the reclaim policy Delete would delete the volume's data at once; \
         remove spec.claimRef.uid, or run `engenho volume adopt`",
    ))
}

/// Returns whether a text can be part of a path. `claimRef` is not validated.
fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
}

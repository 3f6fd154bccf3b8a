//! cofre in the API server: admission of Secrets and SecretSources, and the resolved copy for kubelets.

use async_trait::async_trait;
use engenho_apimachinery::json::{fields, text};
use engenho_apimachinery::secret_references::{ANNOTATION, RESOLVE_PARAMETER};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Handler, Loopback, RequestInfo, Write};
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Attributes, Body, Identity, Status, body, object};
use engenho_controller_runtime::Kind;
use http::{Request, Response, header};
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

use crate::generate::ROTATE;
use crate::reference::REFERENCES_MAX;
use crate::resolver::Resolver;
use crate::source::Source;
use crate::{GROUP, reference};

const SECRETS: GroupResource<'static> = GroupResource {
    group: "",
    resource: "secrets",
};

/// The start of `cofre://` in base64.
const ENCODED_SCHEME: &str = "Y29mcmU6Ly";

const UNRESOLVED_WARNING: &str = "references are resolved only in the environment and volumes of pods; an operator that reads \
    this Secret from the API would use the reference itself as the password";

const SEED_WARNING: &str = "a restore of an earlier snapshot loses this source's new values; run `engenho snapshot save` \
    before a database stores them";

/// The admission plugin and the request handler.
pub struct SecretReferences;

#[async_trait]
impl Admitter for SecretReferences {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        subresource.is_empty() && (group == GROUP || (group, plural) == ("", "secrets"))
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        match write.resource().group == GROUP {
            true => validate_source(write, object).await?,
            false => validate_secret(write, object)?,
        }
        Ok(TxnExtras::default())
    }
}

fn validate_secret(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    if object["metadata"]["annotations"][ANNOTATION] == "true" {
        let is_same =
            |old: &Value| old["data"] == object["data"] && old["metadata"]["annotations"][ANNOTATION] == "true";
        if write.old.is_some_and(is_same) {
            return Ok(());
        }
        let secret = Secret::from_json(object.to_string().as_bytes()).map_err(Status::internal)?;
        let references = reference::all(&secret);
        if references.len() > REFERENCES_MAX {
            let detail = format!("must have at most {REFERENCES_MAX} references; split the Secret");
            return Err(write.invalid(object, "data", &detail));
        }
        if !references.is_empty()
            && write
                .old
                .is_none_or(|old| old["metadata"]["annotations"][ANNOTATION] != "true")
        {
            write.warn(UNRESOLVED_WARNING.to_owned());
        }
        for (key, reference) in references {
            reference.map_err(|error| write.invalid(object, &format!("data[{key}]"), &error.to_string()))?;
        }
    } else if let Some((key, _)) = fields(&object["data"]).find(|(_, value)| text(value).starts_with(ENCODED_SCHEME)) {
        write.warn(format!("data[{key}] looks like a reference, but pods get it as it is unless the annotation {ANNOTATION} is \"true\""));
    }
    Ok(())
}

/// Returns whether a write creates a generating source, or asks for its rotation.
fn gets_new_values(old: Option<&Value>, source: &Value) -> bool {
    let Ok(Source::Generate(generator)) = Source::of(source) else {
        return false;
    };
    let request = text(&source["metadata"]["annotations"][ROTATE]);
    old.is_none_or(|old| {
        generator.may_rotate() && !request.is_empty() && request != text(&old["metadata"]["annotations"][ROTATE])
    })
}

/// A source uses a credential of its namespace, so its author must have the right to obtain that credential.
async fn validate_source(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    if gets_new_values(write.old, object) {
        write.warn(SEED_WARNING.to_owned());
    }
    if write.old.is_some_and(|old| old["spec"] == object["spec"]) {
        return Ok(());
    }
    let (verb, target, name) =
        match Source::of(object).map_err(|error| write.invalid(object, "spec", &error.to_string()))? {
            Source::Sops { age_key, .. } => ("get", "secrets", age_key.secret),
            Source::Vault(vault) => {
                engenho_apiserver::tenants::check_account(write, object, &vault.service_account_name).await?;
                ("create", "serviceaccounts/token", vault.service_account_name)
            }
            Source::Generate(_) if object::name(object).len() > 200 => {
                return Err(write.invalid(object, "metadata.name", "must be at most 200 characters"));
            }
            Source::Generate(_) => return Ok(()),
        };
    let refusal = format!("this source requires the right to {verb} {target} {name:?}");
    let (resource, subresource) = target.split_once('/').unwrap_or((target, ""));
    let attributes = Attributes {
        resource_request: true,
        verb: verb.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: subresource.to_owned(),
        namespace: object::namespace(object).to_owned(),
        name,
        ..Attributes::default()
    };
    if write.user_may(attributes).await {
        Ok(())
    } else {
        Err(write.forbidden(object, &refusal))
    }
}

#[async_trait]
impl Handler for SecretReferences {
    fn handles(&self, info: &RequestInfo) -> bool {
        (&*info.resource, &*info.group, &*info.verb, &*info.subresource) == ("secrets", "", "get", "")
            && info.query.get(RESOLVE_PARAMETER) == "true"
    }

    /// The Node authorizer has checked that a pod on the kubelet's node uses the Secret.
    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        _: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        if engenho_authz::node_name(user).is_none() {
            return Err(Status::forbidden(
                SECRETS,
                &info.name,
                "only a kubelet may resolve references",
            ));
        }
        // The kubelet may have seen a change on a replica that is ahead. Without a quorum, the local state serves.
        let _ = server.storage().linearize().await;
        let stored = server.storage().get(&storage_key::namespaced(
            storage_key::SECRETS,
            &info.namespace,
            &info.name,
        ))?;
        let stored = stored.ok_or_else(|| Status::not_found(SECRETS, &info.name))?;
        let mut secret = Secret::from_json(&stored.bytes).map_err(Status::internal)?;
        let data = Resolver::new(server.clone(), &info.namespace).data(&secret).await;
        secret.data = Some(data.map_err(|error| Status::untyped(error.to_string()))?);
        secret.metadata.annotations = None;
        let response = Response::builder().header(header::CONTENT_TYPE, "application/json");
        response
            .body(body::full(secret.to_json().map_err(Status::internal)?))
            .map_err(Status::internal)
    }
}

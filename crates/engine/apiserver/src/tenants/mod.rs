//! Limits on tenants: users whose rights end at a namespace. They get no pod above the Pod Security level `baseline`,
//! and no ServiceAccount with rights that they lack in other namespaces.
//!
//! Controllers create pods with their own rights, so the check is made on each object from which one comes. Another
//! crate whose kind becomes a pod or a token calls [`check_template`] or [`check_account`], and one whose kind
//! replaces the data of a claim calls [`check_claim`].

mod in_use;
mod inventory;
mod plan;
pub(crate) mod tokens;
mod uses;

use std::sync::Arc;

use bytes::Bytes;
use engenho_apimachinery::json::ensure_object;
use engenho_apimachinery::storage_key;
use engenho_authz::authn::service_account_of;
use engenho_authz::{Attributes, GROUP_MASTERS, Identity, Policy, RBAC_GROUP, SHARED_BY, administration, node_name};
use engenho_podsecurity::Config;
use serde_json::{Value, json};

pub use self::in_use::missing_grants;
use self::inventory::Inventory;
use self::plan::{HAD_TENANTS, Limits, POD_KINDS, Reach};
pub use self::plan::{has_ended, runnable_kinds};
use self::uses::Claim;
use crate::base::object;
use crate::context::extension::{Loopback, Write};
use crate::context::{Context, ServerState};
use crate::grants;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::options::FieldValidation;
use crate::protocol::status::{GroupResource, Status};
use crate::storage::{TxnExtras, parse_stored};

/// A user whose rights end at the namespace of her request, as far as RBAC knows.
struct Tenant<'a> {
    server: &'a ServerState,
    /// The same request in all namespaces.
    everywhere: Attributes,
    namespace: Arc<Value>,
    rbac: Arc<Policy>,
    config: Arc<Config>,
}

impl<'a> Tenant<'a> {
    fn of(context: &'a Context) -> Result<Option<Self>, Status> {
        if context.identity.in_group(GROUP_MASTERS) {
            return Ok(None);
        }
        Self::asking(&context.server, context.info.attributes(&context.identity))
    }

    /// Reads only memory. An authorization webhook is asked just before a refusal, in [`Self::is_confirmed`].
    fn asking(server: &'a ServerState, mut everywhere: Attributes) -> Result<Option<Self>, Status> {
        let name = std::mem::take(&mut everywhere.namespace);
        let user = &everywhere.identity;
        let rbac = server.deps.authorizer.rbac();
        if user.in_group(GROUP_MASTERS) || node_name(user).is_some() || rbac.authorize(&everywhere).allowed() {
            return Ok(None);
        }
        let Some(namespace) = find_namespace(server, &name)? else {
            return Ok(None);
        };
        // Only administrators can have set up an operator between namespaces without tenants.
        if let Some((home, _)) = service_account_of(&user.user)
            && !has_tenants(&rbac, &namespace)
            && find_namespace(server, home)?.is_some_and(|home| !has_tenants(&rbac, &home))
        {
            return Ok(None);
        }
        Ok(Some(Self {
            server,
            everywhere,
            namespace,
            rbac,
            config: config(server),
        }))
    }

    fn limits(&self) -> Limits<'_> {
        Limits {
            version: self.server.features().version(),
            config: &self.config,
            rbac: &self.rbac,
            namespace: &self.namespace,
            user: &self.everywhere.identity,
        }
    }

    /// Returns whether the limits are in force, and no authorizer gives the user rights beyond the namespace.
    async fn is_confirmed(&self) -> Result<bool, Status> {
        let authorizer = &self.server.deps.authorizer;
        let administration = administration(self.everywhere.identity.clone());
        Ok(grants::are_recorded_at(self.server)?
            && !self.rbac.is_administrator(&self.everywhere.identity)
            && !authorizer.authorize(&self.everywhere).await.allowed()
            && !authorizer.authorize(&administration).await.allowed())
    }

    /// Returns the reason to refuse the way out that `find` returns.
    async fn refusal(&self, find: Find<'_>) -> Result<Option<String>, Status> {
        let limits = self.limits();
        if limits.are_lifted() {
            return Ok(None);
        }
        let found = find(&Inventory::new(self.server, &limits))?;
        let Some(reach) = found else {
            return Ok(None);
        };
        Ok(self.is_confirmed().await?.then(|| limits.refusal(&reach)))
    }

    /// Refuses the request for the object `name` if `find` returns a way out. `what` precedes the reason.
    async fn check(&self, context: &Context, name: &str, what: &str, find: Find<'_>) -> Result<(), Status> {
        match self.refusal(find).await? {
            Some(reason) => Err(Status::forbidden(context.gr(), name, &format!("{what}{reason}"))),
            None => Ok(()),
        }
    }
}

type Find<'a> = &'a (dyn Fn(&Inventory<'_>) -> Result<Option<Reach>, Status> + Sync);

fn find_namespace(server: &ServerState, name: &str) -> Result<Option<Arc<Value>>, Status> {
    let key = storage_key::cluster_scoped(storage_key::NAMESPACES, name);
    let stored = server.storage.get(&key)?;
    stored.map(|stored| server.decoded.get(&stored)).transpose()
}

fn has_tenants(rbac: &Policy, namespace: &Value) -> bool {
    object::annotation(namespace, HAD_TENANTS).is_some() || rbac.has_tenants(object::name(namespace))
}

/// Returns whether the namespace with this name has tenants, or has had some.
pub fn is_tenant_namespace(server: &Loopback, name: &str) -> Result<bool, Status> {
    let rbac = server.0.deps.authorizer.rbac();
    Ok(find_namespace(&server.0, name)?.is_some_and(|namespace| has_tenants(&rbac, &namespace)))
}

fn config(server: &ServerState) -> Arc<Config> {
    let configured = server.deps.options.pod_security.as_ref();
    configured.map(|config| config.borrow().clone()).unwrap_or_default()
}

fn prefix(group: &str, plural: &str, namespace: &str) -> String {
    storage_key::in_namespace(&storage_key::resource(group, plural), namespace)
}

/// Runs [`Tenant::check`] if the user is a tenant.
async fn check(context: &Context, name: &str, what: &str, find: Find<'_>) -> Result<(), Status> {
    match Tenant::of(context)? {
        Some(tenant) => tenant.check(context, name, what, find).await,
        None => Ok(()),
    }
}

/// Returns whether the rights of the writer end at the namespace, and the grants are in force.
pub async fn is_tenant(write: &Write<'_>) -> Result<bool, Status> {
    match Tenant::of(write.context)? {
        Some(tenant) => tenant.is_confirmed().await,
        None => Ok(false),
    }
}

/// Refuses a tenant's `object` if the pod that a controller makes of it leads out of the namespace. `template` has that
/// pod's `metadata` and `spec`.
pub async fn check_template(write: &Write<'_>, object: &Value, template: &Value) -> Result<(), Status> {
    let Some(tenant) = Tenant::of(write.context)? else {
        return Ok(());
    };
    let pod = decode_pod(write.context, template)?;
    let name = object::name(object);
    tenant
        .check(write.context, name, "its pod: ", &|it| it.of_pod(&pod, &pod))
        .await
}

/// Refuses a tenant's `object`, for which a controller uses a token of `account`, if that leads out of the namespace.
pub async fn check_account(write: &Write<'_>, object: &Value, account: &str) -> Result<(), Status> {
    check(
        write.context,
        object::name(object),
        "",
        &|it| Ok(it.of_account(account)),
    )
    .await
}

/// Refuses a tenant's `object`, for which a controller replaces the data of `claim`, if a privileged pod uses that.
pub async fn check_claim(write: &Write<'_>, object: &Value, claim: &str) -> Result<(), Status> {
    let claim = Claim::written(claim.to_owned());
    check(write.context, object::name(object), "", &|it| it.of_claims(&[&claim])).await
}

/// Decodes free-form JSON as the creation of a pod would.
fn decode_pod(context: &Context, template: &Value) -> Result<Value, Status> {
    let pods = context.catalog.resource("", "v1", "pods");
    let expected = Expected::of(pods.ok_or_else(Status::no_such_resource)?);
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"], "spec": template["spec"]});
    let json = Bytes::from(pod.to_string());
    let unknown = FieldValidation::Warn;
    codec::decode_object(
        &json,
        Format::Json,
        &expected,
        &context.catalog,
        unknown,
        &mut Vec::new(),
    )
}

/// Returns whether [`validate`] or [`remember_tenants`] concerns the resource.
pub(crate) fn concerns(context: &Context) -> bool {
    let resource = (&*context.resource.group, &*context.resource.plural);
    matches!(
        resource,
        (
            "",
            "configmaps" | "namespaces" | "persistentvolumeclaims" | "secrets" | "serviceaccounts"
        ) | (RBAC_GROUP, "rolebindings" | "roles")
            | ("certificates.k8s.io", "podcertificaterequests")
    ) || POD_KINDS.iter().any(|(group, plural, _)| (*group, *plural) == resource)
}

/// Marks a tenant's RoleBinding for the ServiceAccounts of other namespaces.
pub(crate) async fn mutate(context: &Context, binding: &mut Value) -> Result<(), Status> {
    if plan::names_other_accounts(binding, &context.info.namespace)
        && let Some(tenant) = Tenant::of(context)?
        && tenant.is_confirmed().await?
        && let Some(metadata) = ensure_object(binding, "metadata")
        && let Some(annotations) = ensure_object(metadata, "annotations")
    {
        annotations[SHARED_BY] = context.identity.user.as_str().into();
    }
    Ok(())
}

/// Admits a create or update of a built-in kind.
pub(crate) async fn validate(
    context: &Context,
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let name = object::name(new);
    let old = old.unwrap_or(&Value::Null);
    match (&*context.resource.group, &*context.resource.plural, subresource) {
        ("", "namespaces", _) if !old.is_null() => check_namespace(context, new, old).await,
        ("", "serviceaccounts", "token") => check(context, name, "", &|it| Ok(it.of_account(name))).await,
        ("certificates.k8s.io", "podcertificaterequests", "") if old.is_null() => {
            check(context, name, "", &|_| Ok(Some(Reach::ClaimedIdentity))).await
        }
        // She chooses the data of a new claim with its source or its volume.
        ("", "persistentvolumeclaims", "") if old.is_null() => {
            let claim = Claim::written(name.to_owned());
            check(context, name, "", &|it| it.of_claims(&[&claim])).await
        }
        ("", "configmaps" | "secrets", "") => check_data(context, new, old).await,
        // Only its annotations can differ, and kubelets make most of these writes.
        ("", "pods", "status") if new["metadata"]["annotations"] == old["metadata"]["annotations"] => Ok(()),
        (group, plural, "" | "ephemeralcontainers" | "resize") | (group @ "", plural @ "pods", "status") => {
            let kind = POD_KINDS.iter().find(|kind| (kind.0, kind.1) == (group, plural));
            let Some((pointer, pod)) = kind.and_then(|kind| Some((kind.2, new.pointer(kind.2)?))) else {
                return Ok(());
            };
            if !old.is_null() && old.pointer(pointer).is_some_and(|old| plan::runs_the_same(pod, old)) {
                return Ok(());
            }
            check(context, name, "", &|it| it.of_pod(new, pod)).await
        }
        _ => Ok(()),
    }
}

/// Keeps a tenant who may update her Namespace, as through a RoleBinding of `cluster-admin`, from lifting its limits.
async fn check_namespace(context: &Context, new: &Value, old: &Value) -> Result<(), Status> {
    if let Some(key) = plan::changed_grant(new, old)
        && let Some(tenant) = Tenant::of(context)?
        && tenant.is_confirmed().await?
    {
        let user = &context.identity.user;
        let reason = format!("the rights of {user} end at this namespace; ask an administrator to change {key}");
        return Err(Status::forbidden(context.gr(), object::name(new), &reason));
    }
    Ok(())
}

/// Admits a Secret or ConfigMap. It may hold or ask for a token, or hold the script of a privileged pod.
async fn check_data(context: &Context, new: &Value, old: &Value) -> Result<(), Status> {
    let name = object::name(new);
    let has_same_data = new["data"] == old["data"] && new["binaryData"] == old["binaryData"];
    check(
        context,
        name,
        "",
        &|it| match it.of_token(old).or_else(|| it.of_token(new)) {
            None if !has_same_data => it.of_readers(&context.resource.plural, name),
            reach => Ok(reach),
        },
    )
    .await
}

/// Returns the write that marks a namespace with tenants when one of its roles or bindings changes. Otherwise a tenant
/// could give up her own rights, and her ServiceAccounts would pass for an administrator's operators.
pub(crate) fn remember_tenants(context: &Context) -> Result<TxnExtras, Status> {
    let mut extras = TxnExtras::default();
    if context.resource.group != RBAC_GROUP {
        return Ok(extras);
    }
    let name = &context.info.namespace;
    let key = storage_key::cluster_scoped(storage_key::NAMESPACES, name);
    if context.server.deps.authorizer.rbac().has_tenants(name)
        && grants::are_recorded_at(&context.server)?
        && let Some(namespaces) = context.catalog.resource("", "v1", "namespaces")
        && let Some(stored) = context.storage().get(&key)?
    {
        let mut namespace: Value = parse_stored(&stored.bytes)?;
        if object::annotation(&namespace, HAD_TENANTS).is_none() && !object::is_terminating(&namespace) {
            namespace["metadata"]["annotations"][HAD_TENANTS] = "true".into();
            let encoded = object::encode(&namespace, "Namespace", "v1");
            extras.replace(context.storage().put(namespaces, &key, &encoded)?, key, stored.revision);
        }
    }
    Ok(extras)
}

/// Admits an exec, an attach or a port-forward.
pub(crate) async fn connect(context: &Context, pod: &Value) -> Result<(), Status> {
    // Other pods reach the same ports, unless they are on the host's loopback address.
    if context.info.subresource == "portforward" && pod["spec"]["hostNetwork"] != true {
        return Ok(());
    }
    check(context, object::name(pod), "", &|it| it.of_pod(pod, pod)).await
}

/// Admits an impersonation that the verb `impersonate` allows.
pub(crate) async fn impersonate(server: &ServerState, user: &Identity, target: &Identity) -> Result<(), Status> {
    let Some((namespace, account)) = service_account_of(&target.user) else {
        return Ok(());
    };
    let request = Attributes {
        identity: user.clone(),
        resource_request: true,
        verb: "impersonate".to_owned(),
        resource: "serviceaccounts".to_owned(),
        namespace: namespace.to_owned(),
        name: account.to_owned(),
        ..Attributes::default()
    };
    let Some(tenant) = Tenant::asking(server, request)? else {
        return Ok(());
    };
    let resource = GroupResource {
        group: "",
        resource: "serviceaccounts",
    };
    match tenant.refusal(&|it| Ok(it.of_account(account))).await? {
        Some(reason) => Err(Status::forbidden(resource, account, &reason)),
        None => Ok(()),
    }
}

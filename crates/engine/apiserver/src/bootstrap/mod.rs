//! Cluster bootstrap: the system namespaces, default RBAC policy, PriorityClasses, FlowSchemas and the `kubernetes`
//! Service.

pub mod roles;

use engenho_apimachinery::pod_grants;
use engenho_authz::RBAC_GROUP;
use engenho_authz::reconcile::{Reconciled, reconcile};
use engenho_catalog::{Resource, boot};
use engenho_store::Txn;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use crate::base::object::{self, Encoded};
use crate::base::{random, times};
use crate::protocol::status::Status;
use crate::server::ApiServer;
use crate::storage::{TxnExtras, parse_stored};
use crate::strategy::{convert, fields, services};

/// Field manager of the objects that the API server writes itself.
const MANAGER: &str = "kube-apiserver";
/// Annotation that turns pod failover on. It is set only when `kube-system` is created, so an upgrade does not add it.
const POD_FAILOVER: &str = "engenho.io/pod-failover";
/// Annotation with the period for which the data of a deleted claim is kept. An upgrade does not add it either.
const KEEP_DELETED_CLAIMS: &str = "storage.engenho.io/keep-deleted-claims";
/// Maximum number of objects per transaction, below etcd's limit.
const OBJECTS_MAX: usize = 100;
/// Maximum number of attempts to reconcile an object that others write at the same time.
const RESTORE_ATTEMPTS_MAX: usize = 3;

/// Creates the missing bootstrap objects, reconciles the default roles and bindings, and returns the number of objects
/// written. Call it on the leader with its term as `fence`, so that a deposed leader's call writes nothing.
///
/// Reconciliation only adds rules and subjects, so a server of an older version does not undo that of a newer one.
pub fn bootstrap(api: &ApiServer, fence: Option<u64>) -> BoxFuture<'_, Result<usize, Status>> {
    Box::pin(async move {
        let options = api.options();
        let objects = boot::objects(options.features)
            .into_iter()
            .chain([token_tracking(api)])
            .chain((!options.without_metrics_api).then(roles::metrics_reader))
            .chain(
                roles::of_other_controllers()
                    .into_iter()
                    .filter(|_| !options.without_own_roles),
            )
            .chain(options.is_standalone.then(|| default_service_cidr(api)))
            .chain(kubernetes_service(api));
        let created = create_missing(api, objects.collect(), fence).await?;
        Ok(created + services::claim_all(&api.inner, fence).await?)
    })
}

/// Like [`bootstrap`], for the role of [`roles::NODE_CONTROLLER`] only. That controller calls it so that a new
/// cluster's first Node does not wait for all the other objects.
pub fn bootstrap_node_controller(api: &ApiServer, fence: Option<u64>) -> BoxFuture<'_, Result<usize, Status>> {
    Box::pin(create_missing(api, roles::of_node_controller().into(), fence))
}

async fn create_missing(api: &ApiServer, objects: Vec<Value>, fence: Option<u64>) -> Result<usize, Status> {
    let storage = api.storage();
    storage.linearize().await.map_err(|e| storage.read_status(&e))?;
    let catalog = api.catalog();
    let mut missing: Vec<(&Resource, String, Encoded)> = Vec::new();
    let mut restored = 0;
    for mut object in objects {
        let api_version = object["apiVersion"].as_str().unwrap_or_default().to_owned();
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        let Some(resource) = catalog.kind(group, version, object["kind"].as_str().unwrap_or_default()) else {
            continue;
        };
        let key = resource.storage_key(object::namespace(&object), object::name(&object));
        if storage.revision_of(&key).is_some() {
            if group == RBAC_GROUP || resource.plural == "servicecidrs" {
                restored += usize::from(restore(api, resource, &key, &object, fence).await?);
            }
            continue;
        }
        if object["kind"] == "ClusterRoleBinding" && object::name(&object) == "system:public-info-viewer" {
            object = public_info_binding(api, resource, object)?;
        }
        if object["kind"] == "Namespace" && object::name(&object) == "kube-system" && !api.options().is_standalone {
            object["metadata"]["annotations"][POD_FAILOVER] = "true".into();
            object["metadata"]["annotations"][KEEP_DELETED_CLAIMS] = "24h".into();
            object["metadata"]["annotations"][pod_grants::STATE] = pod_grants::RECORDED.into();
        }
        complete(api, &mut object);
        let object = with_managed_fields(api, resource, object);
        missing.push((resource, key, encode(resource, object)));
    }
    let mut created = restored;
    for chunk in missing.chunks(OBJECTS_MAX) {
        let (compares, success) = storage.create_ops(chunk)?;
        if storage
            .txn(
                Txn {
                    compares,
                    success,
                    failure: Vec::new(),
                },
                fence,
            )
            .await?
        {
            created += chunk.len();
            continue;
        }
        // One of the objects was created concurrently. Create the others one by one.
        for one in chunk {
            let (compares, success) = storage.create_ops(std::slice::from_ref(one))?;
            created += usize::from(
                storage
                    .txn(
                        Txn {
                            compares,
                            success,
                            failure: Vec::new(),
                        },
                        fence,
                    )
                    .await?,
            );
        }
    }
    Ok(created)
}

/// Returns the missing binding `system:public-info-viewer`. As upstream, it is a reconciled copy of `system:discovery`,
/// so anonymous users gain no access in a cluster that has turned off that binding's `autoupdate`.
fn public_info_binding(api: &ApiServer, bindings: &Resource, default: Value) -> Result<Value, Status> {
    let Some(stored) = api.storage().get(&bindings.storage_key("", "system:discovery"))? else {
        return Ok(default);
    };
    let mut copy: Value = parse_stored(&stored.bytes)?;
    let metadata = std::mem::replace(&mut copy["metadata"], json!({"name": object::name(&default)}));
    for field in ["labels", "annotations"] {
        if let Some(value) = metadata.get(field) {
            object::set_meta(&mut copy, field, value.clone());
        }
    }
    copy["roleRef"] = default["roleRef"].clone();
    Ok(match reconcile(&default, &copy) {
        Some(Reconciled::Update(binding) | Reconciled::Recreate(binding)) => binding,
        None => copy,
    })
}

fn encode(resource: &Resource, object: Value) -> Encoded {
    let (kind, api_version) = convert::stored_as(resource);
    object::encode(&convert::to_storage(resource, object), kind, &api_version)
}

/// Reconciles the default ServiceCIDR, or a default role or binding unless its `autoupdate` annotation is false. Returns
/// whether it was written.
async fn restore(
    api: &ApiServer,
    resource: &Resource,
    key: &str,
    expected: &Value,
    fence: Option<u64>,
) -> Result<bool, Status> {
    let storage = api.storage();
    for _ in 0..RESTORE_ATTEMPTS_MAX {
        if let Some(written) = try_restore(api, resource, key, expected, fence).await? {
            return Ok(written);
        }
        storage.linearize().await.map_err(|e| storage.read_status(&e))?;
    }
    Err(Status::unavailable(&format!("too many conflicting changes to {key}")))
}

/// Makes one attempt of [`restore`]. Returns `None` after a conflict.
async fn try_restore(
    api: &ApiServer,
    resource: &Resource,
    key: &str,
    expected: &Value,
    fence: Option<u64>,
) -> Result<Option<bool>, Status> {
    let storage = api.storage();
    let Some(stored) = storage.get(key)? else {
        return Ok(Some(false));
    };
    let existing: Value = parse_stored(&stored.bytes)?;
    let mut extras = TxnExtras::default();
    let reconciled = if resource.plural == "servicecidrs" {
        with_second_family(expected, &existing).map(Reconciled::Update)
    } else {
        reconcile(expected, &existing)
    };
    let written = match reconciled {
        None => return Ok(Some(false)),
        Some(Reconciled::Update(object)) => {
            let now = times::seconds(api.inner.deps.clock.unix_ms());
            let object = fields::update(
                (resource, api.inner.features()),
                "",
                Some(&existing),
                object,
                MANAGER,
                &now,
            );
            let encoded = encode(resource, object);
            extras.replace(storage.put(resource, key, &encoded)?, key.to_owned(), stored.revision);
            storage.txn(extras.into_txn(), fence).await?
        }
        Some(Reconciled::Recreate(mut object)) => {
            extras.delete(key.to_owned(), stored.revision);
            let gone = storage.txn(extras.into_txn(), fence).await?;
            complete(api, &mut object);
            let encoded = encode(resource, with_managed_fields(api, resource, object));
            let mut extras = TxnExtras::default();
            extras.create(storage.put(resource, key, &encoded)?, key.to_owned());
            gone && storage.txn(extras.into_txn(), fence).await?
        }
    };
    if written {
        tracing::info!(key, "reconciled default object");
    }
    Ok(written.then_some(true))
}

/// Sets the uid and the timestamps of a new object.
fn complete(api: &ApiServer, object: &mut Value) {
    let deps = &api.inner.deps;
    let now = times::seconds(deps.clock.unix_ms());
    object::set_meta(object, "uid", random::uuid(&*deps.entropy));
    object::set_meta(object, "creationTimestamp", now.as_str());
    for condition in object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        if condition.get("lastTransitionTime").is_none() {
            condition["lastTransitionTime"] = now.as_str().into();
        }
    }
}

fn with_managed_fields(api: &ApiServer, resource: &Resource, object: Value) -> Value {
    let uid = object::remove_meta(&mut object.clone(), "uid");
    let mut bare = object;
    object::remove_meta(&mut bare, "uid");
    let now = times::seconds(api.inner.deps.clock.unix_ms());
    let mut managed = fields::update((resource, api.inner.features()), "", None, bare, MANAGER, &now);
    if let Some(uid) = uid {
        object::set_meta(&mut managed, "uid", uid);
    }
    managed
}

/// Returns the ConfigMap that records when tracking of legacy service account tokens began.
fn token_tracking(api: &ApiServer) -> Value {
    let today: String = times::seconds(api.inner.deps.clock.unix_ms())
        .chars()
        .take(10)
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking", "namespace": "kube-system"},
        "data": {"since": today},
    })
}

/// Returns the default ServiceCIDR as kube-apiserver creates it. In a cluster, a controller does that.
fn default_service_cidr(api: &ApiServer) -> Value {
    let cidrs: Vec<&str> = api.options().service_cidr.split(',').collect();
    let message = "Kubernetes default Service CIDR is ready";
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "ServiceCIDR",
        "metadata": {"name": "kubernetes"},
        "spec": {"cidrs": cidrs},
        "status": {"conditions": [{"type": "Ready", "status": "True", "reason": "", "message": message}]},
    })
}

/// Returns a single-stack ServiceCIDR with the second range of `expected`. No other change of its ranges is allowed.
fn with_second_family(expected: &Value, existing: &Value) -> Option<Value> {
    let wanted = &expected["spec"]["cidrs"];
    (wanted[1].is_string() && existing["spec"]["cidrs"] == json!([wanted[0]])).then(|| {
        let mut upgraded = existing.clone();
        upgraded["spec"]["cidrs"] = wanted.clone();
        upgraded
    })
}

/// Returns the `kubernetes` Service, whose cluster IP is the first address of the service CIDR.
fn kubernetes_service(api: &ApiServer) -> Option<Value> {
    let cidr = &api.options().service_cidr;
    let (address, _) = cidr.split_once('/')?;
    let ip = match address.parse().ok()? {
        std::net::IpAddr::V4(v4) => std::net::Ipv4Addr::from(u32::from(v4) + 1).to_string(),
        std::net::IpAddr::V6(v6) => std::net::Ipv6Addr::from(u128::from(v6) + 1).to_string(),
    };
    let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
    Some(json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kubernetes",
            "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "clusterIP": ip,
            "clusterIPs": [ip],
            "internalTrafficPolicy": "Cluster",
            "ipFamilies": [family],
            "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": api.options().advertised_port}],
            "sessionAffinity": "None",
            "type": "ClusterIP",
        },
        "status": {"loadBalancer": {}},
    }))
}

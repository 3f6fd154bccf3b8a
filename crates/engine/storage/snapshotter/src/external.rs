//! Detection of a snapshot controller and of CRDs that the user has installed.
//!
//! Any tenant can create a Pod or a Lease with the controller's name. They count only in kube-system, and in the
//! namespace of a ServiceAccount that may create VolumeSnapshotContents.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Cache, Client, ControlError, ControllerContext, Key, Requeue, TypedClient, Watches};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule};

use crate::api::GROUP;

const PROGRAM: &str = "snapshot-controller";
/// Time after its last renewal for which the controller's Lease counts.
const LEASE_AGE_MS_MAX: u64 = 150_000;
/// The result of a reconcile that left its object to the user's controller, which may be uninstalled.
pub(crate) const RECHECK: Requeue = Requeue::After(Duration::from_secs(30));

/// Registers the informers that [`has_controller`] reads.
pub(crate) fn register(on: &Watches) {
    on.reads::<Pod>().reads::<ClusterRole>().reads::<ClusterRoleBinding>();
}

/// Returns the storage key of the CRD of a snapshot resource.
pub(crate) fn crd_key(plural: &str) -> String {
    storage_key::cluster_scoped(storage_key::CRDS, &format!("{plural}.{GROUP}"))
}

pub(crate) fn has_crds(client: &Client) -> bool {
    client.revision_of(&crd_key("volumesnapshots")).is_some()
}

pub(crate) fn has_controller(context: &ControllerContext, client: &TypedClient) -> Result<bool, ControlError> {
    for namespace in trusted_namespaces(&context.cache) {
        let lease = client.stored::<Lease>(&Key::new(&namespace, &format!("{PROGRAM}-leader")))?;
        let renewed = lease.and_then(|lease| lease.spec?.renew_time);
        let renewed_ms = renewed.and_then(|time| u64::try_from(time.0.as_millisecond()).ok());
        if renewed_ms.is_some_and(|at| at.abs_diff(context.now_unix_ms()) < LEASE_AGE_MS_MAX)
            || context
                .cache
                .in_namespace::<Pod>(&namespace)
                .iter()
                .any(|pod| runs_controller(pod))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn trusted_namespaces(cache: &Cache) -> BTreeSet<String> {
    let mut namespaces = BTreeSet::from(["kube-system".to_owned()]);
    for binding in cache.all::<ClusterRoleBinding>() {
        let role = cache.get::<ClusterRole>(&Key::new("", &binding.role_ref.name));
        if role.is_some_and(|role| role.rules.iter().flatten().any(creates_contents)) {
            let accounts = binding
                .subjects
                .iter()
                .flatten()
                .filter(|subject| subject.kind == "ServiceAccount");
            namespaces.extend(accounts.filter_map(|account| account.namespace.clone()));
        }
    }
    namespaces
}

fn creates_contents(rule: &PolicyRule) -> bool {
    let has = |items: &[String], wanted: &str| items.iter().any(|item| item == wanted || item == "*");
    has(&rule.verbs, "create")
        && has(rule.api_groups.as_deref().unwrap_or_default(), GROUP)
        && has(rule.resources.as_deref().unwrap_or_default(), "volumesnapshotcontents")
}

fn runs_controller(pod: &Pod) -> bool {
    let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    pod.status
        .as_ref()
        .is_some_and(|status| status.phase.as_deref() == Some("Running"))
        && containers
            .any(|container| container.name == PROGRAM || container.image.iter().any(|image| image.contains(PROGRAM)))
}

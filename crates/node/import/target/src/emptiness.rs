//! The search for objects that a new cluster does not have.

use std::collections::BTreeSet;

use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use engenho_catalog::Verb;

use crate::id::{Id, SYSTEM_NAMESPACES};
use crate::wire::Sample;

/// Returns the objects that show that the cluster is in use.
pub(crate) fn occupants(server: &Loopback) -> Result<Sample, Status> {
    let catalog = server.catalog();
    let writable = catalog
        .resources()
        .filter(|resource| resource.verbs.contains(Verb::Create));
    let mut found = Sample::default();
    for prefix in BTreeSet::from_iter(writable.map(|resource| resource.storage_prefix())) {
        for kv in server.storage().list(&prefix)?.kvs {
            let key = String::from_utf8_lossy(&kv.key);
            if is_occupant(Id::of(&key)) {
                found.add(Id::of(&key));
            }
        }
    }
    Ok(found)
}

/// Returns true for workloads, data and extensions. Configuration such as the importing user's role binding is allowed.
fn is_occupant(id: Id<'_>) -> bool {
    match (id.group, id.plural, id.name) {
        ("apps" | "batch" | "helm.cattle.io", ..)
        | ("core", "pods" | "replicationcontrollers" | "persistentvolumes" | "persistentvolumeclaims", _)
        | (_, "mutatingwebhookconfigurations" | "validatingwebhookconfigurations", _) => true,
        ("core", "namespaces", name) => !SYSTEM_NAMESPACES.contains(&name),
        (_, "customresourcedefinitions", name) => !name.ends_with(".gateway.networking.k8s.io"),
        ("core", "events", _)
        | ("core", "serviceaccounts", "default")
        | ("core", "configmaps", "kube-root-ca.crt")
        | (_, "services" | "endpoints" | "endpointslices", "kubernetes") => false,
        _ => id.namespace == "default",
    }
}

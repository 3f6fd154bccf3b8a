//! Protection of objects whose owner or claim was not imported. Controllers would take it for deleted.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use crate::id::{Id, group_version};
use crate::marks::Mark;

/// Removes an object's references to missing owners, and retains a PersistentVolume whose claim is missing. Returns
/// whether it changed the object. A stored object counts as missing unless `remains` is true for its key.
pub(crate) fn protect(
    server: &Loopback,
    key: &str,
    dependent: &mut Value,
    remains: &dyn Fn(&str) -> Result<bool, Status>,
) -> Result<bool, Status> {
    let exists = |key: &str, reference: &Value| {
        let Some(stored) = server.storage().get(key)? else {
            // A user who has deleted an imported owner expects its dependents to go too.
            let mark = Mark::read(server, key)?;
            return Ok(mark.is_stored() && !mark.is_rejected && remains(key)?);
        };
        let metadata = object::metadata_range(&stored.bytes).map_err(Status::internal)?;
        let found: Uid = serde_json::from_slice(&stored.bytes[metadata]).map_err(Status::internal)?;
        Ok::<_, Status>(reference["uid"] == found.uid && remains(key)?)
    };
    let (id, catalog, mut kept) = (Id::of(key), server.catalog(), Vec::new());
    let owners = object::owner_references(dependent);
    for owner in owners {
        let (group, version) = group_version(text(&owner["apiVersion"]));
        // The garbage collector ignores an owner that it cannot locate.
        let resource = catalog.kind(group, version, text(&owner["kind"]));
        match resource.filter(|resource| resource.is_stored() && !(resource.namespaced && id.namespace.is_empty())) {
            Some(resource) if !exists(&resource.storage_key(id.namespace, text(&owner["name"])), owner)? => {}
            _ => kept.push(owner.clone()),
        }
    }
    let mut is_changed = kept.len() < owners.len();
    if kept.is_empty() {
        object::remove_meta(dependent, "ownerReferences");
    } else {
        object::set_meta(dependent, "ownerReferences", kept);
    }
    let claim = &dependent["spec"]["claimRef"];
    if id.is_core("persistentvolumes") && !text(&claim["uid"]).is_empty() {
        let (namespace, name) = (text(&claim["namespace"]), text(&claim["name"]));
        is_changed |= !exists(
            &storage_key::namespaced(storage_key::PERSISTENT_VOLUME_CLAIMS, namespace, name),
            claim,
        )? && retain(dependent);
    }
    Ok(is_changed)
}

#[derive(serde::Deserialize)]
struct Uid {
    #[serde(default)]
    uid: String,
}

/// Gives a PersistentVolume the policy `Retain`. Returns whether it had another.
pub(crate) fn retain(volume: &mut Value) -> bool {
    std::mem::replace(&mut volume["spec"]["persistentVolumeReclaimPolicy"], "Retain".into()) != "Retain"
}

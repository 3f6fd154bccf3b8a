//! Hooks of ResourceClaims: separate permissions for the scheduler's and the drivers' parts of the status.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use engenho_apimachinery::json::{items, same, text};
use engenho_features::Feature;
use serde_json::Value;

use super::Hooks;
use crate::authorizer::{Attributes, users};
use crate::context::Context;
use crate::protocol::forbidden;
use crate::protocol::status::{FieldError, Status};

/// Number of errors after which no more drivers are checked. A valid allocation has no more devices than this.
const ERRORS_MAX: usize = 32;

/// Hooks of ResourceClaims.
pub(super) struct ResourceClaims;

#[async_trait]
impl Hooks for ResourceClaims {
    async fn authorize_fields(&self, context: &Context, new: &Value, old: &Value) -> Vec<FieldError> {
        let (features, mut errors) = (context.features(), Vec::new());
        if !features.enabled(Feature::DRAResourceClaimGranularStatusAuthorization) {
            return errors;
        }
        let (new, old) = (&new["status"], &old["status"]);
        let allocation = &new["allocation"];
        if !same(allocation, &old["allocation"]) || !same(&new["reservedFor"], &old["reservedFor"]) {
            let error = binding_error(context).await;
            errors.extend(error);
        }
        // Deallocation drops the devices' status, which needs no permission of a driver.
        if allocation.is_null() || !features.enabled(Feature::DRAResourceClaimDeviceStatus) {
            return errors;
        }
        let mut verbs = vec![format!("arbitrary-node:{}", context.info.verb)];
        if allocated_node(allocation).is_some_and(|node| users::is_associated(&context.identity, node)) {
            verbs.insert(0, format!("associated-node:{}", context.info.verb));
        }
        for driver in changed_drivers(new, old) {
            let error = driver_error(context, &verbs, driver).await;
            errors.extend(error);
            if errors.len() > ERRORS_MAX {
                break;
            }
        }
        errors
    }
}

/// Checks the cluster-wide permission on `resourceclaims/binding`.
async fn binding_error(context: &Context) -> Option<FieldError> {
    let attributes = Attributes {
        subresource: "binding".into(),
        namespace: String::new(),
        name: String::new(),
        ..context.info.attributes(&context.identity)
    };
    let refusal = check(context, &attributes).await.err()?;
    let detail = format!(
        "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", \
         verb=\"{}\" permission: {}",
        attributes.verb, refusal.message
    );
    Some(FieldError::forbidden("status.allocation", &detail))
}

/// Checks that one of the verbs is allowed on `resourceclaims/driver`, with the driver as the name.
async fn driver_error(context: &Context, verbs: &[String], driver: &str) -> Option<FieldError> {
    let mut refusals = Vec::new();
    for verb in verbs {
        let attributes = Attributes {
            verb: verb.clone(),
            subresource: "driver".into(),
            name: driver.into(),
            ..context.info.attributes(&context.identity)
        };
        match check(context, &attributes).await {
            Ok(()) => return None,
            Err(refusal) => refusals.push(refusal.message),
        }
    }
    let detail = format!(
        "changing status.devices requires resource=\"resourceclaims/driver\", verb=\"[{}]\" permission: {}",
        verbs.join(" "),
        refusals.first().map_or("", String::as_str)
    );
    Some(FieldError::forbidden("status.devices", &detail))
}

async fn check(context: &Context, attributes: &Attributes) -> Result<(), Status> {
    let decision = context.server.deps.authorizer.authorize(attributes).await;
    forbidden::unless_allowed(attributes, &decision)
}

/// Returns the drivers whose entries in `devices` were added, changed or removed.
fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let key = |device: &'a Value| ["driver", "pool", "device", "shareID"].map(|field| text(&device[field]));
    let mut before: BTreeMap<_, _> = items(&old["devices"])
        .iter()
        .map(|device| (key(device), device))
        .collect();
    let mut drivers = BTreeSet::new();
    for device in items(&new["devices"]) {
        if before.remove(&key(device)).is_none_or(|was| !same(was, device)) {
            drivers.insert(text(&device["driver"]));
        }
    }
    drivers.extend(before.into_keys().map(|[driver, ..]| driver));
    drivers
}

/// Returns the node of an allocation that selects exactly one, by name.
fn allocated_node(allocation: &Value) -> Option<&str> {
    let [term] = items(&allocation["nodeSelector"]["nodeSelectorTerms"]) else {
        return None;
    };
    let ([], [field]) = (items(&term["matchExpressions"]), items(&term["matchFields"])) else {
        return None;
    };
    match items(&field["values"]) {
        [name] if field["key"] == "metadata.name" && field["operator"] == "In" => name.as_str(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn added_changed_and_removed_devices_name_their_drivers() {
        let old = json!({"devices": [{"driver": "kept"}, {"driver": "changed"}, {"driver": "removed"}]});
        let new = json!({"devices": [{"driver": "added"}, {"driver": "changed", "data": 1}, {"driver": "kept"}]});
        assert_eq!(
            Vec::from_iter(changed_drivers(&new, &old)),
            ["added", "changed", "removed"]
        );
    }
}

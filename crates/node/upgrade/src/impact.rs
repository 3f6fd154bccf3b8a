//! The effects of a Kubernetes upgrade on a cluster and on its stored objects. Pure.

use engenho_apimachinery::json::{items, text, texts};
use engenho_catalog::{Catalog, Resource};
use engenho_features::{Feature, Features};
use engenho_member::settings::ClusterSettings;
use engenho_validation::Validator;
use engenho_warnings::Warner;
use serde_json::Value;

/// Returns the changes to the served kinds and to the operator's feature gates.
pub fn on_cluster(old: &ClusterSettings, new: &ClusterSettings) -> Vec<String> {
    let [before, after] = [old, new].map(|settings| Catalog::for_version(settings.features.version()));
    let mut changes = Vec::new();
    for (catalog, other, effect) in [(after, before, "is now served"), (before, after, "is no longer served")] {
        for resource in catalog.resources() {
            if other
                .resource(&resource.group, &resource.version, &resource.plural)
                .is_none()
            {
                changes.push(format!("{} ({}) {effect}", resource.kind, resource.api_version()));
            }
        }
    }
    for (gate, enabled) in old.gates.iter() {
        if new.features.enabled(gate) != enabled {
            changes.push(format!("the feature gate {gate} can no longer be set to {enabled}"));
        }
    }
    let defaults = Features::for_version(new.features.version());
    for (gate, enabled) in new.gates.iter() {
        if defaults.enabled(gate) != enabled {
            changes.push(format!(
                "the feature gate {gate} stays {enabled}, because of --feature-gates"
            ));
        }
    }
    changes
}

/// Returns the errors and warnings that only the new version has for a stored object.
pub fn on_object(old: Features, new: Features, resource: &Resource, object: &Value) -> Vec<String> {
    let mut found = objections(new, resource, object);
    if !found.is_empty() {
        let known = objections(old, resource, object);
        found.retain(|objection| !known.contains(objection));
    }
    found
}

fn objections(features: Features, resource: &Resource, object: &Value) -> Vec<String> {
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let errors = Validator::new(features).create(group, version, plural, object);
    let warnings = Warner::new(features).create(group, version, plural, object);
    let mut all = Vec::from_iter(
        errors
            .iter()
            .map(|error| format!("could not be created again: {}: {}", error.field, error.message)),
    );
    all.extend(warnings.iter().map(|warning| format!("gets a warning: {warning}")));
    if group == "rbac.authorization.k8s.io"
        && features.enabled(Feature::AuthorizePodWebsocketUpgradeCreatePermission)
        && !is_built_in(object)
    {
        for stream in ["exec", "attach", "portforward"] {
            if grants(object, "get", stream) && !grants(object, "create", stream) {
                all.push(format!(
                    "grants only get on pods/{stream}, and WebSocket clients now need create"
                ));
            }
        }
    }
    all
}

fn is_built_in(role: &Value) -> bool {
    text(&role["metadata"]["labels"]["kubernetes.io/bootstrapping"]) == "rbac-defaults"
        || text(&role["metadata"]["name"]).starts_with("system:engenho:")
}

/// Returns whether a role allows `verb` on a subresource of pods.
fn grants(role: &Value, verb: &str, subresource: &str) -> bool {
    let has = |list: &Value, wanted: &str| texts(list).any(|given| given == "*" || given == wanted);
    let names = [format!("pods/{subresource}"), format!("*/{subresource}")];
    items(&role["rules"]).iter().any(|rule| {
        has(&rule["apiGroups"], "")
            && has(&rule["verbs"], verb)
            && names.iter().any(|name| has(&rule["resources"], name))
    })
}

#[cfg(test)]
mod tests {
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    #[test]
    fn role_is_listed_only_if_it_loses_exec() {
        let roles = Catalog::builtin()
            .resource("rbac.authorization.k8s.io", "v1", "clusterroles")
            .unwrap();
        let new = Features::for_version(KubernetesVersion::V1_36);
        for (resource, verb, count) in [
            ("pods/exec", "get", 1),
            ("*", "get", 3),
            ("pods/exec", "*", 0),
            ("pods", "get", 0),
        ] {
            let rule = json!({"apiGroups": [""], "resources": [resource], "verbs": [verb]});
            let role = json!({"metadata": {"name": "a"}, "rules": [rule]});
            assert_eq!(on_object(Features::default(), new, roles, &role).len(), count, "{role}");
            assert!(on_object(new, new, roles, &role).is_empty());
        }
    }
}

//! The effects of a Kubernetes upgrade on a cluster and on its stored objects. Pure.

use engenho_admin::kubernetes::ObjectChange;
use engenho_apimachinery::json::{items, text, texts};
use engenho_catalog::{Catalog, Resource};
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_member::announce::KubeletReport;
use engenho_member::settings::ClusterSettings;
use engenho_validation::Validator;
use engenho_warnings::Warner;
use serde_json::Value;

/// Start of the message for an error in a pod template.
pub(crate) const PODS_REFUSED: &str = "will have its new pods refused";

/// Start of the message for a static pod that the new version stops.
const STOPPED: &str = "will be stopped";

/// Start of the message for a Node with more such pods than it lists.
const STOPS_MORE: &str = "will stop";

/// Start of the message for a Node whose static pods are unknown.
const UNREPORTED: &str = "has not reported its static pods";

/// Returns whether a change stops a pod or prevents its replacement, or may do so.
///
/// It reads the message, because a report of 0.4.0 has nothing else.
pub fn stops_pods(change: &ObjectChange) -> bool {
    let starts = [PODS_REFUSED, STOPPED, STOPS_MORE, UNREPORTED];
    starts.iter().any(|start| change.message.starts_with(start))
}

/// Returns whether a change only says that a kubelet has not reported yet, as just after its start.
pub fn is_unreported(change: &ObjectChange) -> bool {
    change.message.starts_with(UNREPORTED)
}

/// Returns the changes to the served kinds and to the operator's feature gates.
pub(crate) fn on_cluster(old: &ClusterSettings, new: &ClusterSettings) -> Vec<String> {
    let [before, after] = [old, new].map(|settings| Catalog::for_features(settings.features));
    let mut changes = Vec::new();
    let version = new.features.version();
    if version.is_preview() {
        changes.push(format!(
            "Kubernetes {version} is a preview: it is less tested than {}, and not known to be conformant",
            KubernetesVersion::DEFAULT
        ));
    }
    for (catalog, other, effect) in [(after, before, "is now served"), (before, after, "is no longer served")] {
        for resource in catalog.resources() {
            if other
                .resource(&resource.group, &resource.version, &resource.plural)
                .is_some()
            {
                continue;
            }
            let successor = after.preferred(&resource.group, &resource.plural);
            let advice = successor
                .filter(|successor| successor.version != resource.version)
                .map(|successor| {
                    let version = successor.api_version();
                    format!("; its objects stay, and clients, webhooks and admission policies must use {version}")
                });
            let advice = advice.unwrap_or_default();
            changes.push(format!(
                "{} ({}) {effect}{advice}",
                resource.kind,
                resource.api_version()
            ));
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

/// Returns the changes for the static pods of a node with this kubelet.
pub(crate) fn on_static_pods(old: Features, new: Features, node: &str, kubelet: KubeletReport) -> Vec<ObjectChange> {
    let refuses = |features: Features| {
        features.version() >= KubernetesVersion::V1_36 && features.enabled(Feature::PreventStaticPodAPIReferences)
    };
    if refuses(old) || !refuses(new) {
        return Vec::new();
    }
    let references = kubelet.static_pod_references.unwrap_or_default();
    let mut changes = Vec::new();
    for (namespace, name, resource) in references.pods {
        changes.push(ObjectChange {
            kind: "Pod".to_owned(),
            namespace,
            name,
            message: format!("{STOPPED}: static pods may not reference {resource}; edit its manifest on {node}"),
        });
    }
    let message = match references.omitted {
        0 if kubelet.kubernetes.is_some() && !kubelet.starting => return changes,
        0 => format!("{UNREPORTED}: any that reference API objects will be stopped"),
        count => format!("{STOPS_MORE} {count} more of its static pods, which reference API objects: see its log"),
    };
    changes.push(ObjectChange {
        kind: "Node".to_owned(),
        namespace: String::new(),
        name: node.to_owned(),
        message,
    });
    changes
}

/// Returns the errors and warnings that only the new version has for a stored object.
pub(crate) fn on_object(old: Features, new: Features, resource: &Resource, object: &Value) -> Vec<String> {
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
    let mut all = Vec::from_iter(errors.iter().map(|error| {
        let effect = match error.field.contains("template.spec.") && !is_retired(plural, object) {
            true => PODS_REFUSED,
            false => "could not be created again",
        };
        format!("{effect}: {}: {}", error.field, error.message)
    }));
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

/// Returns true for an earlier revision of a Deployment and for a finished Job. They create no pods, and correcting their
/// owner leaves them unchanged.
fn is_retired(plural: &str, object: &Value) -> bool {
    match plural {
        "replicasets" => object["spec"]["replicas"] == 0,
        "jobs" => items(&object["status"]["conditions"]).iter().any(|condition| {
            matches!(text(&condition["type"]), "Complete" | "Failed") && condition["status"] == "True"
        }),
        _ => false,
    }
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
    use engenho_member::announce::StaticPodReferences;
    use serde_json::json;

    use super::*;

    #[test]
    fn static_pods_with_api_references_are_listed_or_counted() {
        let new = Features::for_version(KubernetesVersion::V1_36);
        let pod = ("default".to_owned(), "web-n1".to_owned(), "secrets".to_owned());
        let kubelet = |count: usize| KubeletReport {
            kubernetes: Some(34),
            static_pod_references: StaticPodReferences::new(vec![pod.clone(); count]),
            ..KubeletReport::default()
        };
        for (report, count, last) in [
            (kubelet(1), 1, "may not reference secrets"),
            (kubelet(30), 26, "will stop 5 more"),
            (KubeletReport::default(), 1, "has not reported"),
        ] {
            let changes = on_static_pods(Features::V1_34, new, "n1", report);
            assert_eq!(changes.len(), count);
            assert!(changes[count - 1].message.contains(last), "{changes:?}");
            assert!(changes.iter().all(stops_pods), "{changes:?}");
        }
        assert!(on_static_pods(Features::V1_34, new, "n1", kubelet(0)).is_empty());
        let allowed = new.with(Feature::PreventStaticPodAPIReferences, false);
        assert!(on_static_pods(Features::V1_34, allowed, "n1", kubelet(1)).is_empty());
        let locked = Features::for_version(KubernetesVersion::V1_37);
        assert_eq!(on_static_pods(allowed, locked, "n1", kubelet(1)).len(), 1);
        assert!(on_static_pods(new, locked, "n1", KubeletReport::default()).is_empty());
    }

    #[test]
    fn upgrade_to_a_preview_lists_replaced_apis_and_locked_gates() {
        let gates = "HostnameOverride=false".parse().unwrap();
        let features = Features::with_gates(KubernetesVersion::V1_36, &gates).unwrap();
        let old = ClusterSettings {
            features: features.with(Feature::ClusterTrustBundle, true),
            gates,
            ..ClusterSettings::default()
        };
        let changes = on_cluster(&old, &old.upgraded(KubernetesVersion::V1_37).unwrap()).join("\n");
        for expected in [
            "Kubernetes 1.37 is a preview",
            "DeviceTaintRule (resource.k8s.io/v1) is now served\n",
            "ClusterTrustBundle (certificates.k8s.io/v1beta1) is no longer served; its objects stay",
            "HostnameOverride can no longer be set to false",
        ] {
            assert!(changes.contains(expected), "{changes}");
        }
    }

    #[test]
    fn templates_whose_pods_would_be_refused_are_listed() {
        let new = Features::for_version(KubernetesVersion::V1_36);
        let policy = json!({"resourceName": "cpu", "restartPolicy": "RestartContainer"});
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {
            "containers": [{"name": "main", "image": "a"}],
            "initContainers": [{"name": "init", "image": "a", "resizePolicy": [policy]}],
            "hostAliases": [{"ip": "::ffff:192.0.2.1"}],
            "dnsConfig": {"nameservers": ["192.0.2.01"]},
        }});
        let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
        let cron = json!({"schedule": "* * * * *", "jobTemplate": {"spec": {"template": template}}});
        let controller = json!({"selector": {"a": "b"}, "template": template});
        for (group, plural, spec) in [
            ("", "replicationcontrollers", &controller),
            ("apps", "daemonsets", &spec),
            ("apps", "deployments", &spec),
            ("apps", "replicasets", &spec),
            ("apps", "statefulsets", &spec),
            ("batch", "cronjobs", &cron),
            ("batch", "jobs", &spec),
        ] {
            let resource = Catalog::for_version(KubernetesVersion::V1_34)
                .resource(group, "v1", plural)
                .unwrap();
            let object = json!({"metadata": {"name": "a"}, "spec": spec});
            let found = on_object(Features::V1_34, new, resource, &object);
            for field in ["resizePolicy", "hostAliases", "nameservers"] {
                let is_listed = found
                    .iter()
                    .any(|message| message.starts_with(PODS_REFUSED) && message.contains(field));
                assert!(is_listed, "{plural} {field}: {found:?}");
            }
            let mut idle = object;
            idle["spec"]["replicas"] = json!(0);
            idle["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
            let found = on_object(Features::V1_34, new, resource, &idle);
            let is_refused = found.iter().any(|message| message.starts_with(PODS_REFUSED));
            assert_eq!(is_refused, !matches!(plural, "replicasets" | "jobs"), "{found:?}");
        }
    }

    #[test]
    fn role_is_listed_only_if_it_loses_exec() {
        let roles = Catalog::for_version(KubernetesVersion::V1_34)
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
            assert_eq!(on_object(Features::V1_34, new, roles, &role).len(), count, "{role}");
            assert!(on_object(new, new, roles, &role).is_empty());
        }
    }
}

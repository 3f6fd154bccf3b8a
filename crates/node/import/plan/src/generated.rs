//! Objects and values that every cluster makes for itself, and that neither an import nor an export carries.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::token_secret::{self, ACCOUNT_NAME, ACCOUNT_UID};
use engenho_catalog::{Catalog, boot};
use serde_json::Value;

use crate::decision::{Edit, Reason, reason};
use crate::object::*;
use crate::survey::Survey;

pub(crate) const SERVICES: &str = "default/kubernetes kube-system/kube-dns";
const CONFIG_MAPS: &str = "*/kube-root-ca.crt kube-public/cluster-info kube-system/extension-apiserver-authentication \
    kube-system/kube-apiserver-legacy-service-account-token-tracking kube-system/engenho-import-baseline";

pub(crate) const BOOTSTRAP: Reason = reason("bootstrap", "every cluster has its own");
pub(crate) const DERIVED: Reason = reason("derived", "its controller creates it again");
pub(crate) const TERMINATING: Reason = reason("terminating", "it, or its namespace, is being deleted");
const STATIC_POD: Reason = reason("static-pod", "it mirrors a file on a node");
const NEW_TOKEN: Reason = reason("new-token", "the new cluster fills in its own token and CA");
const UNDELETED: Reason = reason(
    "deletion-cancelled",
    "its pending deletion is cancelled, to keep the data",
);

/// The default RBAC objects and the controllers' ServiceAccounts, by kind and key, with the subjects of bindings.
pub(crate) struct Bootstrap(BTreeMap<(String, String), Value>);

impl Bootstrap {
    pub(crate) fn new(catalog: &Catalog) -> Self {
        let mut objects = BTreeMap::new();
        for object in boot::objects_for_version(catalog.kubernetes_version()) {
            if let Some(account) = name(&object).strip_prefix("system:controller:") {
                objects.insert(
                    ("ServiceAccount".to_owned(), format!("{SYSTEM}/{account}")),
                    Value::Null,
                );
            }
            objects.insert(
                (text(&object["kind"]).to_owned(), key(&object)),
                object["subjects"].clone(),
            );
        }
        Self(objects)
    }

    /// Returns whether an object is a default one that the user has not changed.
    fn contains(&self, kind: &str, object: &Value) -> bool {
        let Some(subjects) = self.0.get(&(kind.to_owned(), key(object))) else {
            return name(object).starts_with("system:controller:")
                && label(object, "kubernetes.io/bootstrapping") == "rbac-defaults";
        };
        let is_default = |subject: &Value| {
            let is_same = |ours: &Value| {
                ["kind", "namespace", "name"]
                    .iter()
                    .all(|field| ours[field] == subject[field])
            };
            items(subjects).iter().any(is_same)
        };
        let is_users = |entry: &Value| is_in("kubectl* helm", text(&entry["manager"]));
        annotation(object, "rbac.authorization.kubernetes.io/autoupdate") != "false"
            && items(&object["subjects"]).iter().all(is_default)
            && !items(&object["metadata"]["managedFields"]).iter().any(is_users)
    }
}

/// Returns the reason to skip an object that the new cluster makes for itself, or that is on its way out.
pub(crate) fn skip(survey: &Survey, bootstrap: &Bootstrap, edit: &mut Edit<'_>) -> Option<Reason> {
    let object = &*edit.object;
    if survey.terminating_namespaces.contains(namespace(object)) {
        return Some(TERMINATING);
    }
    let is_bootstrap = match edit.resource.group_kind() {
        ("", "Namespace") if survey.terminating_namespaces.contains(name(object)) => return Some(TERMINATING),
        ("", "Pod") if !annotation(object, "kubernetes.io/config.mirror").is_empty() => {
            if namespace(object) != SYSTEM
                || !is_in(
                    "etcd-* kube-apiserver-* kube-controller-manager-* kube-scheduler-* nllb-*",
                    name(object),
                )
            {
                edit.warn(
                    "static-pod",
                    "static pods are not copied",
                    "put their manifests into the static pod directory of the new node",
                );
            }
            return Some(STATIC_POD);
        }
        ("", "Pod") if controller(object).is_some() => return Some(DERIVED),
        ("", "Pod") if is_terminating(object) => return Some(TERMINATING),
        ("", "Endpoints") if survey.managed_services.contains(&key(object)) => return Some(DERIVED),
        ("discovery.k8s.io", _) => {
            let managers = "endpointslice-controller.k8s.io endpointslicemirroring-controller.k8s.io";
            let is_derived = is_in(managers, label(object, "endpointslice.kubernetes.io/managed-by"));
            return (is_derived || is_in(SERVICES, &key(object))).then_some(DERIVED);
        }
        // A new pod of the same name would refuse the claim of its predecessor.
        ("", "PersistentVolumeClaim") | ("resource.k8s.io", "ResourceClaim") => {
            let pod = controller(object).filter(|owner| owner["kind"] == "Pod")?;
            return (!survey.bare_pods.contains(text(&pod["uid"]))).then_some(DERIVED);
        }
        ("", "Secret") if namespace(object) == SYSTEM && !label(object, "engenho.io/addon").is_empty() => {
            edit.note(
                "manifests-folder",
                "the objects of add-ons are copied, but their files are not",
                "take the files from DATA_DIR/addons of the old cluster if you still need them",
            );
            true
        }
        ("", "Secret") if object["type"] == token_secret::TYPE => {
            let account = format!("{}/{}", namespace(object), annotation(object, ACCOUNT_NAME));
            survey.replaced.contains(annotation(object, ACCOUNT_UID))
                || bootstrap.0.contains_key(&("ServiceAccount".to_owned(), account))
        }
        ("", "Secret") => namespace(object) == SYSTEM && object["type"] == "bootstrap.kubernetes.io/token",
        ("", "Service") => is_in(SERVICES, &key(object)),
        ("", "ConfigMap") => is_in(CONFIG_MAPS, &key(object)),
        ("", kind @ "ServiceAccount") | (RBAC | "scheduling.k8s.io", kind) => bootstrap.contains(kind, object),
        ("flowcontrol.apiserver.k8s.io", _) => annotation(object, "apf.kubernetes.io/autoupdate-spec") == "true",
        ("certificates.k8s.io", "ClusterTrustBundle") => {
            object["spec"]["signerName"] == "kubernetes.io/kube-apiserver-serving"
        }
        (NETWORKING, "ServiceCIDR") => name(object) == "kubernetes",
        API_SERVICE => !object["spec"]["service"].is_object(),
        _ => false,
    };
    is_bootstrap.then_some(BOOTSTRAP)
}

/// Removes the values of a token Secret that only the old cluster accepts.
pub(crate) fn clear_token(edit: &mut Edit<'_>) {
    if edit.object["type"] == token_secret::TYPE && edit.remove("data", "token ca.crt", NEW_TOKEN) {
        edit.warn(
            "new-token",
            "ServiceAccount tokens of the old cluster are not valid in the new one",
            "give clients outside the cluster the new token and CA from these Secrets",
        );
    }
}

/// Cancels the deletion of a claim or volume. Only its use held that back, and no pod runs in the new cluster at first.
pub(crate) fn keep_data(edit: &mut Edit<'_>) {
    if matches!(
        edit.resource.group_kind(),
        ("", "PersistentVolume" | "PersistentVolumeClaim")
    ) && is_terminating(edit.object)
    {
        edit.remove("metadata", "deletionTimestamp deletionGracePeriodSeconds", UNDELETED);
        edit.warn(
            "deletion-cancelled",
            "a claim or volume was deleted, but may still be in use, so it is kept",
            "delete it in the new cluster if its data is no longer needed",
        );
    }
}

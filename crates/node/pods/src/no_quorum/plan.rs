//! Correction of EndpointSlices by the readiness that the kubelets observe.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_podspec::is_static;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use serde::{Deserialize, Serialize};

use crate::claims::plan::addresses;

const MANAGED_BY: (&str, &str) = (
    "endpointslice.kubernetes.io/managed-by",
    "endpointslice-controller.k8s.io",
);
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Number of pods that a warning names.
const NAMED_MAX: usize = 5;

/// A kubelet's pods, by `NAMESPACE/NAME`.
pub(crate) type Report = BTreeMap<String, ObservedPod>;

/// The state of a pod on its node. Members of adjacent releases exchange it, so fields may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ObservedPod {
    /// `None` for a static pod, whose endpoints have the UID of its mirror pod.
    pub uid: Option<String>,
    /// The IPs at which it is ready; none if it is not.
    pub ready_at: Vec<IpAddr>,
}

/// Returns `NAMESPACE/NAME`.
pub(crate) fn key(namespace: Option<&String>, name: Option<&String>) -> String {
    let [namespace, name] = [namespace, name].map(|part| part.map_or("", String::as_str));
    format!("{namespace}/{name}")
}

impl ObservedPod {
    /// Returns `None` while the status is still that of the kubelet's last run.
    pub(crate) fn new(pod: &Pod, has_sandbox: bool) -> Option<Self> {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
        let is_serving = is_ready && pod.metadata.deletion_timestamp.is_none();
        (has_sandbox || !is_ready).then(|| Self {
            uid: pod.metadata.uid.clone().filter(|_| !is_static(pod)),
            ready_at: addresses(pod).filter(|_| is_serving).collect(),
        })
    }
}

/// The readiness of the pods on the nodes that this member reaches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// By node. A node speaks only for its own endpoints.
    pub reports: BTreeMap<String, Report>,
    /// The Services with `publishNotReadyAddresses`, as `NAMESPACE/NAME`.
    pub always_ready: BTreeSet<String>,
}

impl Observed {
    /// Sets the conditions that the EndpointSlice controller would set. It adds no endpoint and changes no address.
    pub(crate) fn amend(&self, slice: &mut EndpointSlice) {
        let label = |name: &str| slice.metadata.labels.as_ref()?.get(name);
        let service = key(slice.metadata.namespace.as_ref(), label(SERVICE_NAME));
        if label(MANAGED_BY.0).is_none_or(|manager| manager != MANAGED_BY.1) || self.always_ready.contains(&service) {
            return;
        }
        for endpoint in slice.endpoints.iter_mut().flatten() {
            if let Some(is_ready) = self.readiness(endpoint) {
                let conditions = endpoint.conditions.get_or_insert_default();
                if conditions.terminating != Some(true) {
                    (conditions.ready, conditions.serving) = (Some(is_ready), Some(is_ready));
                }
            }
        }
    }

    fn readiness(&self, endpoint: &Endpoint) -> Option<bool> {
        let (report, target) = (
            self.reports.get(endpoint.node_name.as_ref()?)?,
            endpoint.target_ref.as_ref()?,
        );
        let pod = report.get(&key(target.namespace.as_ref(), target.name.as_ref()))?;
        let address = endpoint.addresses.first()?.parse().ok()?;
        Some((pod.uid.is_none() || pod.uid == target.uid) && pod.ready_at.contains(&address))
    }
}

/// Returns the warning about the pods that are in this state, if there are any.
pub(crate) fn warning(state: &str, pods: &[String]) -> Option<String> {
    let named = pods[..pods.len().min(NAMED_MAX)].join(", ");
    let more = match pods.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!pods.is_empty()).then(|| format!("there is no quorum, and these pods of this machine {state}: {named}{more}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(ready: &str) -> Pod {
        let status = json!({"podIPs": [{"ip": "10.0.0.2"}], "conditions": [{"type": "Ready", "status": ready}]});
        from_value(json!({"metadata": {"uid": "1"}, "status": status})).unwrap()
    }

    /// Returns `ready` of an endpoint whose pod has this condition, after one change to the slice.
    fn amended(ready: &str, recorded: bool, change: Option<(&str, Value)>) -> bool {
        let mut slice = json!({
            "metadata": {"namespace": "n", "labels": {MANAGED_BY.0: MANAGED_BY.1, SERVICE_NAME: "web"}},
            "addressType": "IPv4",
            "endpoints": [{
                "addresses": ["10.0.0.2"],
                "nodeName": "here",
                "targetRef": {"namespace": "n", "name": "a", "uid": "1"},
                "conditions": {"ready": recorded, "terminating": false},
            }],
        });
        if let Some((pointer, value)) = change {
            *slice.pointer_mut(pointer).unwrap() = value;
        }
        let report = Report::from([("n/a".to_owned(), ObservedPod::new(&pod(ready), true).unwrap())]);
        let observed = Observed {
            reports: [("here".to_owned(), report)].into(),
            always_ready: ["n/peers".to_owned()].into(),
        };
        let mut slice: EndpointSlice = from_value(slice).unwrap();
        observed.amend(&mut slice);
        serde_json::to_value(slice).unwrap()["endpoints"][0]["conditions"]["ready"] == true
    }

    #[test]
    fn endpoint_follows_its_pod() {
        assert!(amended("True", false, None));
        assert!(!amended("False", true, None));
    }

    #[test]
    fn endpoint_of_another_ip_or_uid_is_not_ready() {
        for (pointer, value) in [
            ("/endpoints/0/addresses/0", "10.0.0.3"),
            ("/endpoints/0/targetRef/uid", "2"),
        ] {
            assert!(!amended("True", true, Some((pointer, value.into()))), "{pointer}");
        }
    }

    #[test]
    fn other_endpoints_keep_their_conditions() {
        for change in [
            ("/endpoints/0/nodeName", json!("elsewhere")),
            ("/endpoints/0/targetRef/name", json!("unknown")),
            ("/endpoints/0/conditions/terminating", json!(true)),
            ("/metadata/labels/kubernetes.io~1service-name", json!("peers")),
            (
                "/metadata/labels/endpointslice.kubernetes.io~1managed-by",
                json!("other"),
            ),
        ] {
            assert!(!amended("True", false, Some(change.clone())), "{change:?}");
            assert!(amended("False", true, Some(change.clone())), "{change:?}");
        }
    }

    #[test]
    fn readiness_from_before_the_boot_is_not_reported() {
        assert_eq!(ObservedPod::new(&pod("True"), false), None);
        assert!(ObservedPod::new(&pod("False"), false).unwrap().ready_at.is_empty());
    }

    #[test]
    fn warning_names_the_first_pods() {
        let pods = Vec::from_iter((1..=7).map(|number| number.to_string()));
        assert_eq!(warning("wait", &[]), None);
        assert!(
            warning("wait", &pods)
                .unwrap()
                .ends_with("wait: 1, 2, 3, 4, 5 and 2 more")
        );
    }
}

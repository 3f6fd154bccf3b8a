//! The promises in a prediction, and their comparison with the cluster's objects.
//!
//! The model lists only what a loss affects. A complete prediction therefore also promises that all else continues.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::Value;

/// The namespaces of the operator's workloads. A tenant's may fail by themselves, so only their listed effects count.
const OPERATOR_NAMESPACES: [&str; 2] = ["shop", crate::chaos::addon::DATABASE];

/// An entry of `survives.machines` in the status.
#[derive(Debug, Deserialize)]
pub(super) struct Loss {
    pub name: String,
    pub quorum: String,
    pub successors: Vec<String>,
    pub omitted: usize,
    effects: Vec<Effect>,
}

#[derive(Debug, Deserialize)]
struct Effect {
    subject: String,
    outcome: String,
}

/// A promise about a workload, a claim or a virtual IP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    /// It is never without the other machines.
    Continues,
    /// It comes back.
    Returns,
}

/// The promises by subject, which is `KIND/NAMESPACE/NAME` or `address/IP`.
pub(super) type Promises = BTreeMap<String, Promise>;

/// The cluster's objects, by the model's subjects.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Objects {
    /// The nodes of each workload's ready pods.
    workloads: BTreeMap<String, BTreeSet<String>>,
    /// The holder and the owner of each virtual IP.
    addresses: BTreeMap<String, (String, String)>,
    claims: BTreeMap<String, Claim>,
}

#[derive(Debug, PartialEq)]
struct Claim {
    attached: Option<String>,
    in_sync: BTreeSet<String>,
    is_available: bool,
}

/// Returns the items of a list.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list["items"].as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns whether a subject is in one of the operator's namespaces.
pub(super) fn is_operators(subject: &str) -> bool {
    let namespace = subject.split('/').nth(1);
    namespace.is_some_and(|namespace| OPERATOR_NAMESPACES.contains(&namespace))
}

/// Returns the subject of a ready pod's workload. The model does not cover Jobs.
fn serving_workload(pod: &Value) -> Option<String> {
    let metadata = &pod["metadata"];
    let mut conditions = pod["status"]["conditions"].as_array()?.iter();
    let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    if !is_ready || !metadata["deletionTimestamp"].is_null() {
        return None;
    }
    let owner = &metadata["ownerReferences"][0];
    // A pod that awaits its replacement has lost its label and its controller.
    let is_deployed = metadata["labels"]["pod-template-hash"].is_string() || owner["controller"] != true;
    let (kind, name) = match text(&owner["kind"]) {
        "Job" => return None,
        "" | "Node" => ("pod", text(&metadata["name"])),
        "ReplicaSet" if is_deployed => ("deployment", text(&owner["name"]).rsplit_once('-')?.0),
        kind => (kind, text(&owner["name"])),
    };
    let namespace = text(&metadata["namespace"]);
    Some(format!("{}/{namespace}/{name}", kind.to_lowercase()))
}

impl Objects {
    /// Reads the lists of pods, Leases and Volumes.
    pub(super) fn new(pods: &Value, leases: &Value, volumes: &Value) -> Self {
        let mut objects = Self::default();
        for pod in items(pods) {
            if let Some(workload) = serving_workload(pod) {
                let nodes = objects.workloads.entry(workload).or_default();
                nodes.insert(text(&pod["spec"]["nodeName"]).to_owned());
            }
        }
        for lease in items(leases) {
            let annotations = &lease["metadata"]["annotations"];
            let holder = text(&lease["spec"]["holderIdentity"]);
            if let Some(address) = annotations["engenho.io/address"].as_str()
                && !holder.is_empty()
            {
                let held = (holder.to_owned(), text(&annotations["engenho.io/owner"]).to_owned());
                objects.addresses.insert(format!("address/{address}"), held);
            }
        }
        for volume in items(volumes) {
            let spec = &volume["spec"];
            let replicas = spec["record"]["replicas"].as_object().into_iter().flatten();
            let in_sync = replicas.filter(|(_, replica)| replica["state"] == "InSync");
            let claim = Claim {
                attached: spec["attachedNode"].as_str().map(str::to_owned),
                in_sync: in_sync.map(|(node, _)| node.clone()).collect(),
                is_available: volume["status"]["state"] != "Unavailable",
            };
            let name = [&spec["claim"]["namespace"], &spec["claim"]["name"]].map(text);
            objects.claims.insert(format!("claim/{}", name.join("/")), claim);
        }
        objects
    }

    /// Returns the owner of a virtual IP: `API`, `Service/NAMESPACE/NAME`, or a user of the gateway.
    pub(super) fn owner_of(&self, subject: &str) -> Option<&str> {
        Some(self.addresses.get(subject)?.1.as_str())
    }

    /// Returns the promises of a loss, given the objects at that time. Unless `is_complete`, only the listed ones.
    pub(super) fn promises(&self, loss: &Loss, is_complete: bool) -> Promises {
        let mut promises = Promises::new();
        if is_complete {
            let used = self.claims.iter().filter(|(_, claim)| claim.attached.is_some());
            let owned = self.workloads.keys().chain(used.map(|(subject, _)| subject));
            let unlisted = owned
                .filter(|subject| is_operators(subject))
                .chain(self.addresses.keys());
            promises.extend(unlisted.map(|subject| (subject.clone(), Promise::Continues)));
        }
        for Effect { subject, outcome } in &loss.effects {
            match outcome.as_str() {
                "continues" | "reduced" => promises.insert(subject.clone(), Promise::Continues),
                "returns" => promises.insert(subject.clone(), Promise::Returns),
                _ => promises.remove(subject),
            };
        }
        promises
    }

    /// Returns a workload that was to continue, and has no ready pod on another machine. No wait can repair that.
    pub(super) fn interrupted<'a>(&self, promises: &'a Promises, lost: &str) -> Option<&'a str> {
        let continuing = promises.iter().filter(|(_, promise)| **promise == Promise::Continues);
        let mut subjects = continuing.map(|(subject, _)| subject.as_str());
        subjects.find(|subject| is_workload(subject) && self.keeps(subject, lost, true).is_err())
    }

    /// Fails unless a subject does without the machine `lost`. Unless `has_lost_pods`, its pods and copies still count.
    pub(super) fn keeps(&self, subject: &str, lost: &str, has_lost_pods: bool) -> anyhow::Result<()> {
        let is_left = |node: &String| node != lost || !has_lost_pods;
        if is_workload(subject) {
            let mut nodes = self.workloads.get(subject).into_iter().flatten();
            ensure!(nodes.any(is_left), "it has no ready pod");
        } else if subject.starts_with("address/") {
            let (holder, _) = self.addresses.get(subject).context("it has no holder")?;
            ensure!(holder != lost, "it has not moved");
        } else {
            let claim = self.claims.get(subject).context("it has no Volume")?;
            let has_copy = claim.is_available && claim.in_sync.iter().any(|node| node != lost);
            // A volume in use takes writes again only once the lost copy is out of the in-sync set.
            let takes_writes = (claim.attached.iter()).all(|node| is_left(node) && claim.in_sync.iter().all(is_left));
            ensure!(has_copy && takes_writes, "{claim:?}");
        }
        Ok(())
    }
}

/// Returns whether a subject is neither a claim nor a virtual IP.
pub(super) fn is_workload(subject: &str) -> bool {
    !subject.starts_with("address/") && !subject.starts_with("claim/")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const WEB: &str = "deployment/shop/web";
    const CLAIM: &str = "claim/shop/db";
    const ADDRESS: &str = "address/192.0.2.1";

    fn objects(pod_on: &str, holder: &str, in_sync: &[&str]) -> Objects {
        let pod = json!({
            "metadata": {"namespace": "shop", "labels": {"pod-template-hash": "5d"},
                "ownerReferences": [{"kind": "ReplicaSet", "name": "web-5d", "controller": true}]},
            "spec": {"nodeName": pod_on}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let lease = json!({"metadata": {"annotations": {"engenho.io/address": "192.0.2.1"}},
            "spec": {"holderIdentity": holder}});
        let mut volume = json!({"spec": {"claim": {"namespace": "shop", "name": "db"}, "attachedNode": pod_on}});
        for node in in_sync {
            volume["spec"]["record"]["replicas"][*node]["state"] = "InSync".into();
        }
        let [pods, leases, volumes] = [pod, lease, volume].map(|item| json!({"items": [item]}));
        Objects::new(&pods, &leases, &volumes)
    }

    fn loss(effects: &[(&str, &str)]) -> Loss {
        let effect = |(subject, outcome): &(&str, &str)| json!({"subject": subject, "outcome": outcome});
        let effects = Vec::from_iter(effects.iter().map(effect));
        let loss = json!({"name": "a", "quorum": "kept", "successors": [], "omitted": 0, "effects": effects});
        serde_json::from_value(loss).unwrap()
    }

    #[test]
    fn complete_prediction_promises_all_that_it_does_not_list() {
        let before = objects("a", "a", &["a", "b"]);
        let loss = loss(&[(WEB, "stops"), (ADDRESS, "returns")]);
        let mut expected = Promises::from([(ADDRESS.to_owned(), Promise::Returns)]);
        assert_eq!(before.promises(&loss, false), expected);
        expected.insert(CLAIM.to_owned(), Promise::Continues);
        assert_eq!(before.promises(&loss, true), expected);
    }

    #[test]
    fn workload_of_the_lost_machine_is_interrupted_unless_that_was_predicted() {
        let before = objects("a", "b", &["a", "b"]);
        let interrupted = |effects: &[(&str, &str)]| {
            let promises = before.promises(&loss(effects), true);
            before.interrupted(&promises, "a").is_some()
        };
        assert!(interrupted(&[]) && interrupted(&[(WEB, "continues")]));
        assert!(!interrupted(&[(WEB, "returns")]));
    }

    #[test]
    fn promise_is_kept_only_by_another_machine() {
        for subject in [WEB, CLAIM, ADDRESS] {
            assert!(objects("a", "a", &["a", "b"]).keeps(subject, "a", true).is_err());
            objects("b", "b", &["b"]).keeps(subject, "a", true).unwrap();
        }
        assert!(objects("b", "b", &["a", "b"]).keeps(CLAIM, "a", true).is_err());
        assert!(objects("a", "a", &["a"]).keeps(CLAIM, "a", false).is_err());
    }
}

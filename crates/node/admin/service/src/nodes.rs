//! Findings about the Nodes of all members: resource pressure, misconfigured hosts, and drains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::maintenance::DRAINED;
use engenho_apimachinery::storage_key;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use engenho_store::{KeyRange, RangeRequest, Store};
use foundation::finding::Finding;
use revoada_core::Class;
use serde_json::Value;

use crate::AdminService;

const HOST_PROBLEM: &str = "HostProblem";
/// Number of Nodes that one warning names, and of different faults that are shown.
const LISTED: usize = 5;
/// Maximum number of characters of a Node's own message.
const MESSAGE_CHARS_MAX: usize = 200;

/// The parts of the stored Nodes that findings follow from.
#[derive(Default)]
pub(crate) struct StoredNodes {
    host_problems: BTreeMap<String, String>,
    drained: BTreeSet<String>,
}

impl StoredNodes {
    fn read(store: &Store) -> Self {
        let mut nodes = Self::default();
        let read = store.range(&RangeRequest::new(KeyRange::prefix(storage_key::NODES)));
        for kv in read.map(|read| read.kvs).unwrap_or_default() {
            let name = || String::from_utf8_lossy(&kv.key[storage_key::NODES.len()..]).into_owned();
            nodes
                .host_problems
                .extend(host_problem(&kv.value).map(|text| (name(), text)));
            nodes.drained.extend(is_drained(&kv.value).then(name));
        }
        nodes
    }
}

impl AdminService {
    /// Returns none without a replica.
    fn stored_nodes(&self) -> Arc<StoredNodes> {
        let Some(store) = self.stores.current() else {
            return Arc::default();
        };
        let read = || Arc::new(StoredNodes::read(&store));
        self.caches.nodes.of_prefix(&store, storage_key::NODES, read)
    }

    /// Returns a notice for each member that waits for `engenho release`.
    pub(crate) fn drain_findings(&self) -> Vec<Finding> {
        let nodes = self.stored_nodes();
        let mut members = self.member.status().members;
        // A member of the class node always has that hold.
        members.retain(|it| {
            nodes.drained.contains(&it.name) || it.class != Class::Node && it.hold.as_deref() == Some("drained")
        });
        let busy = (self.in_maintenance)();
        let names = members.into_iter().map(|it| it.name);
        let describe = |name: String| {
            let remedy = format!("run `engenho release {name}` to bring it back");
            Finding::notice("MemberDrained", format!("{name} is drained"), remedy).about_member(&name)
        };
        names.filter(|name| busy.as_ref() != Some(name)).map(describe).collect()
    }

    pub(crate) fn node_findings(&self) -> Vec<Finding> {
        let peers = self.member.watch_peer_states().borrow().clone();
        let nodes = self.stored_nodes();
        let mut faults = Vec::new();
        for (id, peer) in peers.iter().filter(|(_, peer)| peer.liveness.is_alive()) {
            let Some(kubelet) = NodeAnnouncement::of(&peer.announcement).agent else {
                continue;
            };
            let name = member_name(&self.member, id);
            for (is_present, condition, resource) in [
                (kubelet.disk_pressure, "DiskPressure", "disk space or inodes"),
                (kubelet.memory_pressure, "MemoryPressure", "memory"),
                (kubelet.pid_pressure, "PIDPressure", "process IDs"),
            ] {
                let text = || format!("the kubelet evicts pods for lack of {resource}");
                faults.extend(is_present.then(|| (condition, text(), name.clone())));
            }
            // This member shows its own problems in full.
            let problem = nodes.host_problems.get(&name).filter(|_| *id != self.member.id());
            faults.extend(problem.map(|text| (HOST_PROBLEM, text.clone(), name)));
        }
        describe(faults)
    }
}

/// Returns whether engenho has drained a stored Node, and nobody has uncordoned it since.
fn is_drained(node: &[u8]) -> bool {
    let text = str::from_utf8(node).ok().filter(|text| text.contains(DRAINED));
    let node = text.and_then(|text| serde_json::from_str::<Value>(text).ok());
    node.is_some_and(|node| {
        node["metadata"]["annotations"][DRAINED].is_string() && node["spec"]["unschedulable"] == true
    })
}

/// Returns the start of the message in a stored Node's `HostProblem` condition.
fn host_problem(node: &[u8]) -> Option<String> {
    // Most Nodes have none, and need not be parsed.
    let text = str::from_utf8(node).ok().filter(|text| text.contains(HOST_PROBLEM))?;
    let node: Value = serde_json::from_str(text).ok()?;
    let mut conditions = node["status"]["conditions"].as_array()?.iter();
    let message = conditions.find(|it| it["type"] == HOST_PROBLEM && it["status"] == "True")?["message"].as_str()?;
    Some(match message.char_indices().nth(MESSAGE_CHARS_MAX) {
        Some((end, _)) => format!("{}...; `engenho status` there has the rest", &message[..end]),
        None => message.to_owned(),
    })
}

/// Returns one warning for all Nodes that share a condition and its text.
fn describe(faults: Vec<(&str, String, String)>) -> Vec<Finding> {
    let mut nodes: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (condition, text, name) in faults {
        let key = (condition == HOST_PROBLEM, condition, text);
        nodes.entry(key).or_default().push(name);
    }
    let warnings = nodes.into_iter().take(LISTED).map(|((_, condition, text), mut names)| {
        names.sort();
        let more = names.len().saturating_sub(LISTED);
        names.truncate(LISTED);
        names.extend((more > 0).then(|| format!("{more} more")));
        let message = format!("{condition} on {}: {text}", names.join(", "));
        match condition {
            // Each of those members reports its problem with its own severity.
            HOST_PROBLEM => Finding::notice("HostProblem", message, "").about_cluster(),
            _ => Finding::warning("NodePressure", message, "free some there, or move pods away")
                .about("condition", condition),
        }
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_with_one_fault_share_a_warning() {
        let fault = |condition, name: &str| (condition, "text".to_owned(), name.to_owned());
        let mut faults = Vec::from_iter(["g", "f", "e", "d", "c", "b", "a"].map(|name| fault(HOST_PROBLEM, name)));
        faults.push(fault("PIDPressure", "b"));
        let expected = ["PIDPressure on b: text", "HostProblem on a, b, c, d, e, 2 more: text"];
        assert_eq!(
            Vec::from_iter(describe(faults).into_iter().map(|found| found.message)),
            expected
        );
    }

    #[test]
    fn node_is_drained_only_with_the_annotation_and_a_cordon() {
        for (annotation, is_cordoned, expected) in [(DRAINED, true, true), (DRAINED, false, false), ("a", true, false)]
        {
            let node =
                json!({"metadata": {"annotations": {annotation: "true"}}, "spec": {"unschedulable": is_cordoned}});
            assert_eq!(is_drained(node.to_string().as_bytes()), expected, "{node}");
        }
    }

    #[test]
    fn only_a_true_host_problem_is_shown_and_a_long_one_is_cut() {
        let of = |status: &str, message: &str| {
            let conditions = json!([{"type": HOST_PROBLEM, "status": status, "message": message}]);
            host_problem(json!({"status": {"conditions": conditions}}).to_string().as_bytes())
        };
        assert_eq!(of("True", "firewall").as_deref(), Some("firewall"));
        assert_eq!(of("False", "firewall"), None);
        let cut = of("True", &"é".repeat(1000)).unwrap();
        assert_eq!(cut.matches('é').count(), MESSAGE_CHARS_MAX);
    }
}

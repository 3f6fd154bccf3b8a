//! Findings about the Nodes of all members: resource pressure, and misconfigured hosts.

use std::collections::BTreeMap;

use engenho_apimachinery::storage_key;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use foundation::finding::Finding;
use serde_json::Value;

use crate::AdminService;

const HOST_PROBLEM: &str = "HostProblem";
/// Number of Nodes that one warning names, and of different faults that are shown.
const LISTED: usize = 5;
/// Maximum number of characters of a Node's own message.
const MESSAGE_CHARS_MAX: usize = 200;

impl AdminService {
    pub(crate) fn node_findings(&self) -> Vec<Finding> {
        let (peers, store) = (self.member.watch_peer_states().borrow().clone(), self.stores.current());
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
            if let Some(store) = store.as_ref().filter(|_| *id != self.member.id()) {
                let node = store.get(storage_key::cluster_scoped(storage_key::NODES, &name).as_bytes());
                let problem = node.and_then(|node| host_problem(&node.value));
                faults.extend(problem.map(|text| (HOST_PROBLEM, text, name)));
            }
        }
        describe(faults)
    }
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

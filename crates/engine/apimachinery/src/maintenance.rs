//! The labels and annotations by which `engenho drain`, `reboot` and `shutdown` instruct the controllers.

use std::collections::BTreeMap;

/// Annotation of a Node that engenho has drained. While the Node is also cordoned, virtual IPs avoid it.
pub const DRAINED: &str = "engenho.io/drained";
/// Label of a Node whose host is about to reboot. Its copies of volumes are dropped first, so that I/O does not stall.
pub const REBOOTING: &str = "engenho.io/rebooting";
/// Label of a Node that has not returned from a shutdown of the cluster. Nothing fails over from it, so the label has a
/// prefix that a kubelet may not set.
pub const SHUT_DOWN: &str = "node-restriction.kubernetes.io/engenho-shut-down";
/// Annotation of a pod that is about to be evicted, with the time in Unix milliseconds. Its endpoints are terminating.
pub const RETIRING: &str = "engenho.io/retiring-since";

/// Returns whether an object's labels or annotations have `key`.
pub fn has(entries: &Option<BTreeMap<String, String>>, key: &str) -> bool {
    entries.as_ref().is_some_and(|entries| entries.contains_key(key))
}

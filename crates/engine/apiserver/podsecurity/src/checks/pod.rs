//! Pod accessors and message formatting for the checks.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text};
use serde_json::Value;

/// The pod or pod template being checked.
pub(crate) struct Pod<'a> {
    pub metadata: &'a Value,
    pub spec: &'a Value,
}

/// An init, regular or ephemeral container.
pub(crate) struct Container<'a> {
    pub name: &'a str,
    pub fields: &'a Value,
    /// The container's `securityContext`.
    pub security: &'a Value,
}

impl<'a> Pod<'a> {
    /// Iterates over the init, regular and ephemeral containers, in that order.
    pub(crate) fn containers(&self) -> impl Iterator<Item = Container<'a>> + use<'a> {
        let spec = self.spec;
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(move |list| items(&spec[list]))
            .map(|fields| Container {
                name: text(&fields["name"]),
                fields,
                security: &fields["securityContext"],
            })
    }

    /// Returns the names of the containers for which `bad` is true.
    pub(crate) fn containers_where(&self, bad: impl Fn(&Container<'a>) -> bool) -> Vec<&'a str> {
        self.containers().filter(bad).map(|container| container.name).collect()
    }

    /// Returns the pod-level `securityContext`.
    pub(crate) fn security(&self) -> &'a Value {
        &self.spec["securityContext"]
    }

    pub(crate) fn annotations(&self) -> &'a Value {
        &self.metadata["annotations"]
    }

    pub(crate) fn is_windows(&self) -> bool {
        text(&self.spec["os"]["name"]) == "windows"
    }
}

/// Chooses the singular or plural form for `count`.
pub(crate) fn plural(singular: &'static str, plural: &'static str, count: usize) -> &'static str {
    if count == 1 { singular } else { plural }
}

/// Formats items as `"a", "b"`, without escaping.
pub(crate) fn quoted<S: AsRef<str>>(items: impl IntoIterator<Item = S>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect();
    items.join(", ")
}

/// Formats `container "a"` or `containers "a", "b"`.
pub(crate) fn containers_named(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names))
}

/// Formats `pod`, `container "a"` or `pod and container "a"`. Returns `None` if there is neither.
pub(crate) fn setters(pod: bool, containers: &[&str]) -> Option<String> {
    match (pod, containers) {
        (false, []) => None,
        (true, []) => Some("pod".to_owned()),
        (false, names) => Some(containers_named(names)),
        (true, names) => Some(format!("pod and {}", containers_named(names))),
    }
}

/// A sorted set of values.
pub(crate) type Set<'a> = BTreeSet<&'a str>;

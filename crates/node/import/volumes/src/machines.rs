//! Recognition of one machine in the Nodes of two clusters.

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::json_selector;
use serde_json::{Value, json};

use crate::record::name;

pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";

/// The identity of a Node. Unknown values are empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    pub name: String,
    pub labels: Value,
    pub machine_id: String,
    pub boot_id: String,
    /// Internal IPs only, because the machines behind one router can share an external one.
    pub addresses: Vec<String>,
}

impl Machine {
    pub(crate) fn of(node: &Value) -> Self {
        let (info, addresses) = (&node["status"]["nodeInfo"], items(&node["status"]["addresses"]));
        let internal = addresses.iter().filter(|address| address["type"] == "InternalIP");
        Self {
            name: name(node).into(),
            labels: node["metadata"]["labels"].clone(),
            machine_id: text(&info["machineID"]).into(),
            boot_id: text(&info["bootID"]).into(),
            addresses: internal.map(|address| text(&address["address"]).into()).collect(),
        }
    }

    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    pub(crate) fn hostname(&self) -> &str {
        self.labels[HOSTNAME].as_str().unwrap_or(&self.name)
    }

    pub(crate) fn has_ids(&self) -> bool {
        !self.machine_id.is_empty() || !self.boot_id.is_empty()
    }

    /// Returns whether a term of a node selector selects this Node.
    pub(crate) fn matches(&self, term: &Value) -> bool {
        let fields = json!({"matchExpressions": term["matchFields"]});
        json_selector::matches(term, &self.labels)
            && json_selector::matches(&fields, &json!({"metadata.name": self.name}))
    }

    /// Returns the number of facts that agree, if both are one machine.
    ///
    /// One fact is enough only if the others are unknown: clones of a disk image share the machine ID and often the
    /// name, containers share the boot ID, and separate networks share addresses.
    pub(crate) fn likeness(&self, other: &Self) -> Option<usize> {
        let compare = |one: &str, other: &str| (!one.is_empty() && !other.is_empty()).then(|| one == other);
        let machine = compare(&self.machine_id, &other.machine_id);
        let boot = compare(&self.boot_id, &other.boot_id);
        let address = (!self.addresses.is_empty() && !other.addresses.is_empty())
            .then(|| self.addresses.iter().any(|address| other.addresses.contains(address)));
        let name = self.name == other.name || self.hostname() == other.hostname();
        let agreeing = [machine, boot, address, Some(name)]
            .iter()
            .filter(|fact| **fact == Some(true))
            .count();
        let is_same = match (machine, boot, address) {
            (Some(false), _, _) => false,
            // A stopped kubelet's Node keeps the boot ID from before a reboot.
            (_, Some(false), _) => machine == Some(true) && address == Some(true),
            (_, Some(true), _) | (_, _, Some(false)) => agreeing >= 2,
            _ => agreeing >= 1,
        };
        is_same.then_some(agreeing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_and_containers_are_other_machines() {
        let machine = |[name, machine_id, boot_id, address]: [&str; 4]| Machine {
            machine_id: machine_id.into(),
            boot_id: boot_id.into(),
            addresses: address.split_whitespace().map(Into::into).collect(),
            ..Machine::named(name)
        };
        for (case, facts, expected) in [
            ("renamed", ["x", "m", "b", "x"], true),
            ("rebooted", ["x", "m", "x", "a"], true),
            ("only a name is known", ["n", "", "", ""], true),
            ("clone", ["n", "m", "x", "x"], false),
            ("container", ["x", "", "b", "x"], false),
            ("replacement", ["n", "x", "x", "a"], false),
            ("namesake", ["n", "", "", "x"], false),
            ("nothing is known", ["x", "", "", ""], false),
        ] {
            assert_eq!(
                machine(facts).likeness(&machine(["n", "m", "b", "a"])).is_some(),
                expected,
                "{case}"
            );
        }
    }
}

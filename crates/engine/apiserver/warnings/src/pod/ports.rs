//! Warnings for duplicate ports across the containers of a pod.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};

use engenho_apimachinery::json::{int, items, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::{PodInfo, Shown};

fn all<'a>(target: &PodInfo<'a>) -> impl Iterator<Item = (&'a Value, impl Display)> {
    target.containers().flat_map(|(container, at)| {
        let ports = items(&container["ports"]).iter().enumerate();
        ports.map(move |(i, port)| (port, Shown(move |f: &mut Formatter<'_>| write!(f, "{at}.ports[{i}]"))))
    })
}

/// Adds the warnings for ports with the same number and protocol.
pub(super) fn definitions(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    let mut earlier: BTreeMap<(i64, &str), Vec<(&Value, _)>> = BTreeMap::new();
    for (port, at) in all(target) {
        let (host_port, host_ip) = (int(&port["hostPort"]), text(&port["hostIP"]));
        let (number, protocol) = (int(&port["containerPort"]), text(&port["protocol"]));
        if !host_ip.is_empty() && host_port == 0 {
            warnings.push(format!(
                "{at}: hostIP set without hostPort: {{Name:{} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{host_ip}}}",
                text(&port["name"])
            ));
        }
        let others = earlier.entry((number, protocol)).or_default();
        for (other, other_at) in others.iter() {
            let (other_port, other_ip) = (int(&other["hostPort"]), text(&other["hostIP"]));
            let problem = if (host_port, host_ip) == (other_port, other_ip) {
                "duplicate"
            } else if host_port == 0 || other_port == 0 {
                "overlapping"
            } else if host_port == other_port && host_ip.is_empty() != other_ip.is_empty() {
                "dangerously ambiguous"
            } else {
                continue;
            };
            warnings.push(format!("{at}: {problem} port definition with {other_at}"));
        }
        others.push((port, at));
    }
}

/// Adds the warnings for ports with the same name.
pub(super) fn names(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    let mut first: BTreeMap<&str, _> = BTreeMap::new();
    for (port, at) in all(target) {
        let name = text(&port["name"]);
        if name.is_empty() {
            continue;
        }
        if let Some(other) = first.get(name) {
            warnings.push(format!(
                "{at}: duplicate port name {} with {other}, services and probes that select ports by name will use {other}",
                go_quoted(name)
            ));
        } else {
            first.insert(name, at);
        }
    }
}

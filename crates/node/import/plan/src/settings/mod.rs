//! The settings of the source's components that engenho replaces, as far as its API shows them.
//!
//! This module collects them. `flags` and `kubelet` say what each means here, and `findings` asks the user for them. A
//! flag that no table lists is reported, so that none is dropped silently.

mod findings;
mod flags;
mod kubelet;

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{at, fields, items, text, texts};
use serde_json::Value;

use self::flags::{API_SERVER, CONTROLLER_MANAGER, COREDNS, ETCD, FLANNEL, K3S, KUBELET, PROXY, SCHEDULER};
use crate::facts::Resource;
use crate::object::{SYSTEM, annotation, is_in, label, name, namespace, pod_spec};
use crate::software;
use crate::survey::Survey;

pub(crate) use findings::report;

/// Maximum number of different flags. A cluster has about 150.
const FLAGS_MAX: usize = 2000;
/// The variables of k3s and RKE2 that are settings, without their prefix. The others lead to the cluster.
const VARIABLES: &str = "RESOLV_CONF SELINUX SYSTEM_DEFAULT_REGISTRY VPN_AUTH*";
/// The workloads of a distribution, and their components.
const WORKLOADS: [(&str, &str); 5] = [
    ("coredns", COREDNS),
    ("kube-proxy", PROXY),
    ("kube-flannel", FLANNEL),
    ("metrics-server", flags::METRICS_SERVER),
    ("local-path-provisioner", flags::LOCAL_PATH),
];

/// A flag, or a field of a configuration file by its dotted path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Flag {
    component: &'static str,
    name: String,
    value: String,
}

/// The time zone of the source's controller manager, as its static pod shows it.
pub(crate) enum PodZone {
    /// The value of `TZ`, or UTC.
    Named(String),
    /// The pod mounts `/etc/localtime`.
    OfHost,
}

#[derive(Default)]
pub(crate) struct Settings {
    /// Each flag, with the Nodes that have it. A flag of the whole cluster has none.
    flags: BTreeMap<Flag, BTreeSet<String>>,
    /// The fields of each Node's KubeletConfiguration that engenho supports.
    kubelets: BTreeMap<String, BTreeMap<&'static str, Value>>,
    nodes: BTreeSet<String>,
    /// The Nodes whose kubelet has shown its configuration.
    read_kubelets: BTreeSet<String>,
    knows_control_plane: bool,
    pub pod_zone: Option<PodZone>,
}

impl Survey {
    /// Returns the names of the Nodes so far.
    pub fn node_names(&self) -> Vec<String> {
        Vec::from_iter(self.settings.nodes.iter().cloned())
    }

    /// Takes a Node's settings from the response of its kubelet's `/configz`.
    pub fn observe_kubelet(&mut self, node: &str, configz: &Value) {
        let config = &configz["kubeletconfig"];
        if config.is_object() {
            self.settings.read_kubelets.insert(node.to_owned());
        }
        for (field, value) in fields(config).filter(|(field, value)| kubelet::is_changed(field, value)) {
            self.settings.add_kubelet_field(node, field, value);
        }
    }
}

impl Settings {
    /// Takes the settings from an object. `is_replaced` is true for one of the distribution's.
    pub(crate) fn observe(&mut self, resource: &Resource, object: &Value, is_replaced: bool) {
        match resource.group_kind() {
            ("", "Node") => self.observe_node(object),
            ("", "Pod") if namespace(object) == SYSTEM => self.observe_pod(object),
            ("", "ConfigMap") if is_replaced => self.observe_config_map(object),
            ("k0s.k0sproject.io", "ClusterConfig") => self.observe_extra_args(&object["spec"]),
            ("apps", "Deployment" | "DaemonSet") if is_replaced => {
                if let Some((_, component)) = WORKLOADS.iter().find(|(own, _)| *own == name(object)) {
                    self.observe_workload(component, pod_spec(resource, object));
                }
            }
            _ => {}
        }
    }

    fn observe_node(&mut self, node: &Value) {
        let own = name(node);
        self.nodes.insert(own.to_owned());
        for program in ["k3s", "rke2"] {
            let parse = |key: &str| serde_json::from_str::<Value>(annotation(node, &format!("{program}.io/{key}")));
            let arguments = parse("node-args").unwrap_or_default();
            self.knows_control_plane |= arguments[0] == "server";
            for (flag, value) in parse_arguments(texts(&arguments)) {
                match flags::component_of(flag) {
                    Some(component) => {
                        let (flag, value) = value.split_once('=').unwrap_or((&value, "true"));
                        self.add(component, own, flag.trim_start_matches('-'), value);
                    }
                    None => self.add(K3S, own, flag, &value),
                }
            }
            for (variable, value) in fields(&parse("node-env").unwrap_or_default()) {
                let variable = variable.split_once('_').unwrap_or_default().1;
                if is_in(VARIABLES, variable) {
                    self.add(K3S, own, &variable.to_lowercase().replace('_', "-"), text(value));
                }
            }
        }
    }

    fn observe_pod(&mut self, pod: &Value) {
        let is_static =
            !annotation(pod, "kubernetes.io/config.mirror").is_empty() || label(pod, "tier") == "control-plane";
        let container = &pod["spec"]["containers"][0];
        let component = [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, ETCD, PROXY]
            .into_iter()
            .find(|component| is_static && name(pod).starts_with(&format!("{component}-")));
        let Some(component) = component else { return };
        self.knows_control_plane |= component == API_SERVER;
        self.observe_container(component, container);
        if component == CONTROLLER_MANAGER {
            let mut mounts = items(&container["volumeMounts"]).iter();
            self.pod_zone = Some(match software::variable(container, "TZ") {
                "" if mounts.any(|mount| mount["mountPath"] == "/etc/localtime") => PodZone::OfHost,
                "" => PodZone::Named("UTC".to_owned()),
                zone => PodZone::Named(zone.trim_start_matches(':').to_owned()),
            });
        }
    }

    fn observe_workload(&mut self, component: &'static str, spec: &Value) {
        self.observe_container(component, &spec["containers"][0]);
        for field in ["dnsConfig", "hostAliases"] {
            self.add_fields(component, field, &spec[field]);
        }
    }

    fn observe_container(&mut self, component: &'static str, container: &Value) {
        for (flag, value) in parse_arguments(texts(&container["command"]).chain(texts(&container["args"]))) {
            self.add(component, "", flag, &value);
        }
    }

    fn observe_config_map(&mut self, map: &Value) {
        let parse = |key: &str| {
            let document = engenho_yaml::decode(text(&map["data"][key]).as_bytes());
            document.map(|document| document.value).unwrap_or_default()
        };
        match name(map) {
            "kubeadm-config" => self.observe_extra_args(&parse("ClusterConfiguration")),
            "kube-proxy" => self.add_fields(PROXY, "", &parse("config.conf")),
            "kube-flannel-cfg" => self.add_fields(FLANNEL, "", &parse("net-conf.json")),
            // k0s's other profiles belong to Nodes that the API does not name.
            own if is_in("kubelet-config worker-config-default-1*", own) => {
                for config in [parse("kubelet"), parse("kubeletConfiguration")] {
                    for node in self.nodes.clone() {
                        fields(&config).for_each(|(field, value)| self.add_kubelet_field(&node, field, value));
                    }
                }
            }
            _ => {}
        }
    }

    /// Reads the configuration of kubeadm or k0s. kubeadm's v1beta4 has a list in place of each map.
    fn observe_extra_args(&mut self, config: &Value) {
        for (component, path) in [
            (API_SERVER, "apiServer"),
            (API_SERVER, "api"),
            (CONTROLLER_MANAGER, "controllerManager"),
            (SCHEDULER, "scheduler"),
            (ETCD, "etcd.local"),
            (ETCD, "storage.etcd"),
        ] {
            let arguments = &at(config, path)["extraArgs"];
            for (flag, value) in fields(arguments) {
                self.add(component, "", flag, text(value));
            }
            for argument in items(arguments) {
                self.add(component, "", text(&argument["name"]), text(&argument["value"]));
            }
        }
    }

    /// Adds each field of a configuration that has no zero value.
    fn add_fields(&mut self, component: &'static str, path: &str, value: &Value) {
        match value {
            _ if path == "featureGates" => self.add_gates(component, value),
            Value::Object(map) => {
                for (field, value) in map {
                    self.add_fields(component, format!("{path}.{field}").trim_start_matches('.'), value);
                }
            }
            _ if kubelet::is_unset(value) || *value == false || *value == 0 => {}
            _ => self.add(component, "", path, &plain(value)),
        }
    }

    fn add_gates(&mut self, component: &'static str, gates: &Value) {
        for (gate, is_on) in fields(gates) {
            self.add(component, "", flags::GATES, &format!("{gate}={is_on}"));
        }
    }

    fn add_kubelet_field(&mut self, node: &str, field: &str, value: &Value) {
        match kubelet::supported(field) {
            _ if kubelet::is_unset(value) => {}
            Some(field) => {
                _ = self
                    .kubelets
                    .entry(node.to_owned())
                    .or_default()
                    .insert(field, value.clone())
            }
            None if field == "featureGates" => self.add_gates(KUBELET, value),
            None => self.insert(KUBELET, node, field, &plain(value)),
        }
    }

    fn add(&mut self, component: &'static str, node: &str, flag: &str, value: &str) {
        if flag == flags::GATES && component != ETCD {
            for gate in value.split_terminator(',') {
                self.insert(component, "", flag, gate.trim());
            }
        } else if component == KUBELET
            && let Some((field, value)) = kubelet::field_of(flag, value)
        {
            self.add_kubelet_field(node, field, &value);
        } else {
            self.insert(component, node, flag, value);
        }
    }

    fn insert(&mut self, component: &'static str, node: &str, name: &str, value: &str) {
        let flag = Flag {
            component,
            name: name.to_owned(),
            value: value.to_owned(),
        };
        if self.flags.len() < FLAGS_MAX || self.flags.contains_key(&flag) {
            let nodes = self.flags.entry(flag).or_default();
            nodes.extend((!node.is_empty()).then(|| node.to_owned()));
        }
    }
}

/// Returns a string without quotes, and any other value as JSON.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the flags of a command line, without their hyphens. A switch has the value `true`.
fn parse_arguments<'a>(words: impl Iterator<Item = &'a str>) -> Vec<(&'a str, String)> {
    let is_value = |word: &&str| !word.starts_with('-') || word.parse::<i64>().is_ok();
    let mut words = words.peekable();
    let mut found = Vec::new();
    while let Some(word) = words.next() {
        if is_value(&word) {
            continue;
        }
        let flag = word.trim_start_matches('-');
        found.push(match flag.split_once('=') {
            Some((flag, value)) => (flag, value.to_owned()),
            // The value is itself a flag. If that has hyphens, k3s records it and its value as two words.
            None if flags::component_of(flag).is_some() => {
                let inner = words.next().unwrap_or_default();
                let value = words.next_if(|word| inner.starts_with('-') && !inner.contains('=') && is_value(word));
                (
                    flag,
                    value.map_or_else(|| inner.to_owned(), |value| format!("{inner}={value}")),
                )
            }
            None => (flag, words.next_if(is_value).unwrap_or("true").to_owned()),
        });
    }
    found
}

//! The sites, load balancers, workloads and images of a cluster, as its objects describe them.

mod images;
mod sites;
#[cfg(test)]
pub(crate) mod tests;
mod traefik;

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{at, fields, int, items, optional_int, text};
use engenho_import_plan::Resource;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) use self::images::Need;
use crate::reader::Reader;

const GATEWAY: &str = "gateway.networking.k8s.io";
const TRAEFIK: [&str; 2] = ["traefik.io", "traefik.containo.us"];
/// The kinds whose `spec` says how many pods should run.
const COUNTED: [&str; 5] = [
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "ReplicaSet",
    "ReplicationController",
];

/// The number of a workload's pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Readiness {
    pub ready: i64,
    pub desired: i64,
}

/// The pods of one controller, or a pod without one.
#[derive(Default)]
struct Template {
    namespace: String,
    labels: Value,
    images: BTreeMap<String, Need>,
    /// The ports that they open on their nodes.
    host_ports: BTreeSet<i64>,
}

/// A summary of a cluster's objects. They are named `KIND NAMESPACE/NAME`, and Services and Gateways without the kind.
#[derive(Default)]
pub(crate) struct Inventory {
    /// The names and addresses of the nodes, with their types.
    nodes: Vec<(String, String)>,
    architectures: BTreeSet<String>,
    services: BTreeMap<String, Value>,
    /// The Services that have a ready endpoint.
    served: BTreeSet<String>,
    routes: BTreeMap<String, Value>,
    gateways: BTreeMap<String, Value>,
    /// The controller of each IngressClass.
    classes: BTreeMap<String, String>,
    /// The host ports of ingress controllers' pods.
    host_listeners: Vec<sites::Listener>,
    templates: BTreeMap<String, Template>,
    /// The numbers in workloads' specs and statuses.
    declared: BTreeMap<String, Readiness>,
    /// The numbers of pods, by their controller.
    pods: BTreeMap<String, Readiness>,
    /// The controllers of ReplicaSets.
    owners: BTreeMap<String, String>,
}

fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

fn key(object: &Value) -> String {
    format!("{}/{}", namespace(object), text(&object["metadata"]["name"]))
}

fn controller(object: &Value) -> Option<String> {
    let mut owners = items(&object["metadata"]["ownerReferences"]).iter();
    let owner = owners.find(|owner| owner["controller"] == true)?;
    let (kind, name) = (text(&owner["kind"]), text(&owner["name"]));
    Some(format!("{kind} {}/{name}", namespace(object)))
}

fn has_condition(object: &Value, kind: &str) -> bool {
    let mut conditions = items(&object["status"]["conditions"]).iter();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["containers"]).iter().chain(items(&spec["initContainers"]))
}

/// Returns the ports that a container opens on its node, with their names.
fn host_ports<'a>(spec: &'a Value, container: &'a Value) -> impl Iterator<Item = (&'a str, i64)> {
    let ports = items(&container["ports"]).iter().map(move |port| {
        let number = match spec["hostNetwork"] == true {
            true => int(&port["containerPort"]),
            false => int(&port["hostPort"]),
        };
        (text(&port["name"]), number)
    });
    ports.filter(|(_, number)| *number > 0)
}

/// Returns the last path component of an image's repository.
fn program(image: &str) -> &str {
    let last = image.rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next().unwrap_or_default()
}

/// Returns whether only its pods show a workload, which is then an operator's.
pub(crate) fn is_of_operator(workload: &str) -> bool {
    let kind = workload.split(' ').next().unwrap_or_default();
    kind != "Pod" && !COUNTED.contains(&kind)
}

impl Inventory {
    /// Returns whether [`Self::observe`] needs the objects of a resource.
    pub(crate) fn wants(resource: &Resource) -> bool {
        match (resource.group.as_str(), resource.kind.as_str()) {
            ("", "Node" | "Pod" | "Service" | "ReplicationController")
            | ("batch", "Job" | "CronJob")
            | ("discovery.k8s.io", "EndpointSlice")
            | ("networking.k8s.io", "Ingress" | "IngressClass") => true,
            ("apps", kind) => COUNTED.contains(&kind),
            (GATEWAY, kind) => kind == "Gateway" || kind.ends_with("Route"),
            (group, kind) => TRAEFIK.contains(&group) && kind.starts_with("IngressRoute"),
        }
    }

    /// Reads the inventory of a whole cluster.
    pub(crate) async fn read(cluster: &Reader) -> anyhow::Result<Self> {
        let own = ["", "apps", "batch", "discovery.k8s.io", "networking.k8s.io", GATEWAY];
        let is_wanted = |group: &str| own.contains(&group) || TRAEFIK.contains(&group);
        let (mut inventory, mut seen) = (Self::default(), BTreeSet::new());
        for resource in cluster.discover_groups(&is_wanted).await?.resources {
            if Self::wants(&resource) && seen.insert(resource.name()) {
                let mut list = cluster.list(&resource, None);
                while let Some(object) = list.next().await? {
                    inventory.observe(&resource.kind, &object, true);
                }
            }
        }
        Ok(inventory)
    }

    /// Takes the facts from one object. A workload counts only if it `moves` to the new cluster.
    pub(crate) fn observe(&mut self, kind: &str, object: &Value, moves: bool) {
        let (metadata, spec) = (&object["metadata"], &object["spec"]);
        let name = format!("{kind} {}", key(object));
        let summary = || {
            let kept = ["kubernetes.io/ingress.class", images::DNS_NAMES];
            let annotations = kept.map(|key| (key.to_owned(), metadata["annotations"][key].clone()));
            let annotations = serde_json::Map::from_iter(annotations);
            let metadata = json!({"namespace": namespace(object), "annotations": annotations});
            json!({"kind": kind, "metadata": metadata, "spec": spec, "status": object["status"]})
        };
        match kind {
            _ if metadata["deletionTimestamp"].is_string() => {}
            "Node" => self.observe_node(object),
            "Service" => drop(self.services.insert(key(object), summary())),
            "Gateway" => drop(self.gateways.insert(key(object), summary())),
            "IngressClass" => {
                let class = text(&metadata["name"]).to_owned();
                self.classes.insert(class, text(&spec["controller"]).to_owned());
            }
            "EndpointSlice" => {
                let mut endpoints = items(&object["endpoints"]).iter();
                if endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false) {
                    let service = text(&metadata["labels"]["kubernetes.io/service-name"]);
                    self.served.insert(format!("{}/{service}", namespace(object)));
                }
            }
            "Pod" => self.observe_pod(name, object, moves),
            _ if kind == "Ingress" || kind.contains("Route") => drop(self.routes.insert(name, summary())),
            _ if !moves => {}
            "CronJob" => self.observe_template(name, object, at(spec, "jobTemplate.spec.template")),
            "Job" if has_condition(object, "Complete") || has_condition(object, "Failed") => {}
            "Job" => self.observe_template(name, object, &spec["template"]),
            _ => match controller(object).filter(|_| kind == "ReplicaSet") {
                Some(owner) => drop(self.owners.insert(name, owner)),
                None => self.observe_workload(name, object, kind == "DaemonSet"),
            },
        }
    }

    fn observe_node(&mut self, node: &Value) {
        let name = text(&node["metadata"]["name"]);
        self.nodes.push(("Hostname".to_owned(), name.to_owned()));
        for entry in items(&node["status"]["addresses"]) {
            let (kind, address) = (text(&entry["type"]), text(&entry["address"]));
            self.nodes.push((kind.to_owned(), address.to_owned()));
        }
        let architecture = node["status"]["nodeInfo"]["architecture"].as_str();
        self.architectures
            .extend(architecture.filter(|name| !name.is_empty()).map(str::to_owned));
    }

    fn observe_workload(&mut self, name: String, object: &Value, is_daemon_set: bool) {
        let (spec, status) = (&object["spec"], &object["status"]);
        let (ready, desired) = match is_daemon_set {
            true => (int(&status["numberReady"]), int(&status["desiredNumberScheduled"])),
            false => (
                int(&status["readyReplicas"]),
                optional_int(&spec["replicas"]).unwrap_or(1),
            ),
        };
        self.declared.insert(name.clone(), Readiness { ready, desired });
        self.observe_template(name, object, &spec["template"]);
    }

    fn observe_pod(&mut self, name: String, pod: &Value, moves: bool) {
        if matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
            return;
        }
        self.host_listeners.extend(sites::listeners_of_pod(pod));
        let workload = controller(pod).unwrap_or(name);
        if !moves || workload.starts_with("Job ") || workload.starts_with("Node ") {
            return;
        }
        let pods = self.pods.entry(workload.clone()).or_default();
        pods.desired += 1;
        pods.ready += i64::from(has_condition(pod, "Ready"));
        self.observe_template(workload, pod, pod);
    }

    fn observe_template(&mut self, workload: String, object: &Value, pod: &Value) {
        let (template, spec) = (self.templates.entry(workload).or_default(), &pod["spec"]);
        namespace(object).clone_into(&mut template.namespace);
        template.labels = pod["metadata"]["labels"].clone();
        let mut add = |image: &Value, policy: &Value| {
            if let Some(image) = image.as_str() {
                let need = template.images.entry(image.trim().to_owned()).or_default();
                need.is_always_pulled |= policy == "Always";
                need.is_never_pulled |= policy == "Never";
            }
        };
        for volume in items(&spec["volumes"]) {
            add(&volume["image"]["reference"], &volume["image"]["pullPolicy"]);
        }
        containers(spec).for_each(|container| add(&container["image"], &container["imagePullPolicy"]));
        for container in containers(spec) {
            let ports = host_ports(spec, container).map(|(_, number)| number);
            template.host_ports.extend(ports);
            // A pod on the host's network need not declare its ports.
            if spec["hostNetwork"] == true && images::DNS_SERVERS.contains(&program(text(&container["image"]))) {
                template.host_ports.insert(53);
            }
        }
    }

    /// Returns the name under which users know the controller of some pods.
    fn workload<'a>(&'a self, controller: &'a String) -> &'a String {
        self.owners.get(controller).unwrap_or(controller)
    }

    /// Returns the readiness of each workload, by counting its pods.
    pub(crate) fn workloads(&self) -> BTreeMap<String, Readiness> {
        let mut workloads = BTreeMap::<String, Readiness>::new();
        for (controller, pods) in &self.pods {
            let workload = workloads.entry(self.workload(controller).clone()).or_default();
            workload.ready += pods.ready;
            workload.desired += pods.desired;
        }
        for (name, declared) in &self.declared {
            workloads.entry(name.clone()).or_default().desired = declared.desired;
        }
        workloads
    }

    /// Like [`Self::workloads`], and also believes their statuses, which only the source's controllers have written.
    pub(crate) fn reported_workloads(&self) -> BTreeMap<String, Readiness> {
        let mut workloads = self.workloads();
        for (name, workload) in &mut workloads {
            let reported = self.declared.get(name).map_or(0, |declared| declared.ready);
            // A rollout has surplus pods.
            workload.ready = workload.ready.max(reported).min(workload.desired);
        }
        workloads
    }

    /// Returns whether the nodes have different architectures.
    pub(crate) fn is_mixed(&self) -> bool {
        self.architectures.len() > 1
    }
}

impl Template {
    fn is_selected_by(&self, service: &Value) -> bool {
        let mut selector = fields(&service["spec"]["selector"]).peekable();
        selector.peek().is_some()
            && namespace(service) == self.namespace
            && selector.all(|(label, value)| self.labels[label] == *value)
    }
}

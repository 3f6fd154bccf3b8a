//! The plan of `engenho import gateway`: the change from a Traefik or ingress-nginx in the cluster to the built-in gateway.
//!
//! The controller is stopped and not removed, and its IngressClasses keep their names. No Ingress is edited, so that the
//! user's files still apply, and each write has one that reverts it.

mod findings;
mod grants;

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{at, fields, is_empty, items, text, texts};
use engenho_apimachinery::json_selector::format_labels;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::facts::{AnnotationCheck, Resource, Source};
use crate::object::*;
use crate::report::{Finding, Report, Severity};
use crate::software::{self, Software};
use crate::survey::DEFAULT_INGRESS_CLASS;

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
/// The resources to read, in this order.
const READS: [&str; 13] = [
    "deployments.apps",
    "daemonsets.apps",
    "configmaps",
    "namespaces",
    "nodes",
    "services",
    "helmcharts.helm.cattle.io",
    "ingressclasses.networking.k8s.io",
    "ingresses.networking.k8s.io",
    "networkpolicies.networking.k8s.io",
    "ingressroute*",
    "tlsstores.traefik.*",
    "*.gateway.networking.k8s.io",
];

/// One change of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Write {
    /// The API path of the object.
    pub path: String,
    /// A merge patch, or the whole object.
    pub body: Value,
    /// True if the object is deleted and created again, because an immutable field changes.
    pub replaces: bool,
}

/// A host and path of an Ingress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The API path of the Ingress.
    pub ingress: String,
    /// A name that the rule matches.
    pub host: String,
    /// A path that it matches.
    pub path: String,
    /// An address at which it is served.
    pub address: Option<String>,
}

/// The steps of a change, and its consequences.
#[derive(Debug, Default)]
pub struct Switch {
    /// The findings. With a blocker, there are no steps.
    pub report: Report,
    /// The kind, namespace and name of the controller's workload.
    pub controller: String,
    /// The API path of the controller's pods, without a query.
    pub pods: String,
    /// Their label selector.
    pub selector: String,
    /// The writes that stop the controller and free its ports.
    pub stop: Vec<Write>,
    /// The writes that hand over its Ingresses, once its pods are gone.
    pub start: Vec<Write>,
    /// The writes that revert all those, in order.
    pub undo: Vec<Write>,
    /// The sites that move.
    pub sites: Vec<Site>,
}

/// The objects that a [`Switch`] depends on, by kind.
#[derive(Default)]
pub struct Inventory(BTreeMap<String, Vec<Value>>);

/// The ingress controller that is replaced.
struct Controller<'a> {
    workload: &'a Value,
    is_traefik: bool,
    /// Its flags, with names in lower case and without dashes.
    flags: BTreeMap<String, String>,
}

impl<'a> Controller<'a> {
    fn of(workload: &'a Value) -> Option<Self> {
        containers(at(workload, "spec.template.spec")).find_map(|container| {
            let found = software::of_container(container)?;
            let words = texts(&container["command"]).chain(texts(&container["args"]));
            let flags = words.filter_map(|word| {
                let flag = word.strip_prefix("--")?;
                let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
                Some((
                    name.to_ascii_lowercase(),
                    value.replace("$(POD_NAMESPACE)", namespace(workload)),
                ))
            });
            matches!(found, Software::Traefik | Software::IngressNginx).then(|| Self {
                workload,
                is_traefik: found == Software::Traefik,
                flags: flags.collect(),
            })
        })
    }

    fn title(&self) -> String {
        title(self.workload)
    }

    fn has_class(&self, class: &Value) -> bool {
        let name = match self.flags.get("controller-class") {
            _ if self.is_traefik => "traefik.io/ingress-controller",
            Some(name) => name.as_str(),
            None => "k8s.io/ingress-nginx",
        };
        class["spec"]["controller"] == name
    }

    fn is_behind(&self, service: &Value) -> bool {
        let (labels, selector) = (
            at(self.workload, "spec.template.metadata.labels"),
            at(service, "spec.selector"),
        );
        namespace(service) == namespace(self.workload)
            && fields(selector).next().is_some()
            && fields(selector).all(|(key, value)| labels[key] == *value)
    }
}

fn title(object: &Value) -> String {
    format!("{} {}", text(&object["kind"]), key(object))
}

fn class_of(ingress: &Value) -> &str {
    let class = at(ingress, "spec.ingressClassName").as_str();
    class.unwrap_or(annotation(ingress, INGRESS_CLASS))
}

fn is_default(class: &Value) -> bool {
    annotation(class, DEFAULT_INGRESS_CLASS) == "true"
}

/// Returns each path of an Ingress with its host, which is empty for any host.
fn paths(ingress: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let rules = items(at(ingress, "spec.rules")).iter();
    rules.flat_map(|rule| {
        items(at(rule, "http.paths"))
            .iter()
            .map(move |path| (text(&rule["host"]), path))
    })
}

fn path_of(api: &str, plural: &str, object: &Value) -> String {
    format!("{api}/namespaces/{}/{plural}/{}", namespace(object), name(object))
}

fn patch(path: String, body: Value) -> Write {
    Write {
        path,
        body,
        replaces: false,
    }
}

/// Returns the write that sets an annotation, and the one that restores it.
fn annotate(path: String, object: &Value, key: &str, value: &str) -> [Write; 2] {
    [json!(value), object["metadata"]["annotations"][key].clone()]
        .map(|value| patch(path.clone(), json!({"metadata": {"annotations": {key: value}}})))
}

impl Inventory {
    /// Returns the resources whose objects [`Self::observe`] must see, in this order.
    pub fn reads(source: &Source) -> Vec<&Resource> {
        let mut seen = BTreeSet::new();
        let of = |pattern: &'static str| {
            source
                .resources
                .iter()
                .filter(move |resource| is_in(pattern, &resource.name()))
        };
        let all = READS.into_iter().flat_map(of);
        all.filter(|resource| seen.insert(resource.name())).collect()
    }

    /// Keeps an object if it matters.
    pub fn observe(&mut self, resource: &Resource, mut object: Value) {
        let matters = match resource.kind.as_str() {
            "Deployment" | "DaemonSet" => Controller::of(&object).is_some(),
            "ConfigMap" => {
                let key = key(&object);
                let is_named = |controller: &Controller<'_>| controller.flags.values().any(|value| *value == key);
                key == findings::ADDRESS_SETTINGS || self.controllers().iter().any(is_named)
            }
            _ => true,
        };
        if matters {
            put(&mut object, "", "kind", resource.kind.as_str().into());
            remove(&mut object, "metadata", "managedFields");
            self.0.entry(resource.kind.clone()).or_default().push(object);
        }
    }

    fn all(&self, kind: &str) -> &[Value] {
        self.0.get(kind).map_or(&[], Vec::as_slice)
    }

    fn find(&self, kind: &str, wanted: &str) -> Option<&Value> {
        self.all(kind).iter().find(|object| key(object) == wanted)
    }

    /// Returns the addresses of an Ingress. MicroK8s publishes 127.0.0.1, which stands for the host ports of every Node.
    fn addresses<'a>(&'a self, ingress: &'a Value) -> Vec<&'a str> {
        if !balanced_addresses(ingress).eq(["127.0.0.1"]) {
            return balanced_addresses(ingress).collect();
        }
        let entries = self
            .all("Node")
            .iter()
            .flat_map(|node| items(at(node, "status.addresses")));
        let internal = entries.filter(|entry| entry["type"] == "InternalIP");
        internal.map(|entry| text(&entry["address"])).collect()
    }

    fn controllers(&self) -> Vec<Controller<'_>> {
        let workloads = self.all("Deployment").iter().chain(self.all("DaemonSet"));
        workloads.filter_map(Controller::of).collect()
    }

    /// Plans the change.
    pub fn plan(&self, check_annotations: AnnotationCheck) -> Switch {
        let mut switch = Switch::default();
        let controllers = self.controllers();
        let (problem, remedy) = match (&controllers[..], self.find("IngressClass", OUR_CLASS)) {
            ([controller], Some(own)) => {
                let ingresses = self.hand_over(controller, own, &mut switch);
                findings::report(self, controller, &ingresses, check_annotations, &mut switch.report);
                return switch;
            }
            ([], _) => (
                "the cluster has no Deployment or DaemonSet of Traefik or ingress-nginx".to_owned(),
                "to move the Ingresses of another controller, give them the class engenho",
            ),
            ([_], None) => (
                "the IngressClass engenho is missing, so the built-in gateway is probably off".to_owned(),
                "remove `gateway` from the list with `engenho config set disable`",
            ),
            (several, _) => (
                format!(
                    "the cluster has several ingress controllers, whose sites the gateway would serve at one address: {}",
                    Vec::from_iter(several.iter().map(Controller::title)).join(", ")
                ),
                "run the members with `--lb-pool`, and give the Ingresses the class engenho one by one",
            ),
        };
        switch
            .report
            .add(Finding::new(Severity::Blocker, "controller", problem, remedy));
        switch
    }

    /// Returns the writes that stop a controller, each with the one that reverts it.
    fn stop(&self, controller: &Controller<'_>) -> Vec<[Write; 2]> {
        let (workload, mut writes) = (controller.workload, Vec::new());
        for chart in self.charts_of(workload) {
            let path = path_of("/apis/helm.cattle.io/v1", "helmcharts", chart);
            writes.push(annotate(path, chart, "helmcharts.helm.cattle.io/unmanaged", "true"));
        }
        writes.push(if workload["kind"] == "Deployment" {
            let path = path_of("/apis/apps/v1", "deployments", workload);
            [&json!(0), &workload["spec"]["replicas"]]
                .map(|count| patch(path.clone(), json!({"spec": {"replicas": count}})))
        } else {
            let path = path_of("/apis/apps/v1", "daemonsets", workload);
            [json!("true"), Value::Null].map(|value| {
                let spec = json!({"nodeSelector": {"engenho.io/replaced-by-gateway": value}});
                patch(path.clone(), json!({"spec": {"template": {"spec": spec}}}))
            })
        });
        for service in self.all("Service") {
            if controller.is_behind(service) && service["spec"]["type"] == "LoadBalancer" {
                let path = path_of("/api/v1", "services", service);
                writes.push(annotate(path, service, "engenho.io/node-load-balancer", "false"));
            }
        }
        writes
    }

    fn charts_of<'a>(&'a self, workload: &'a Value) -> impl Iterator<Item = &'a Value> {
        self.all("HelmChart").iter().filter(move |chart| {
            let target = at(chart, "spec.targetNamespace")
                .as_str()
                .filter(|name| !name.is_empty());
            name(chart) == annotation(workload, "meta.helm.sh/release-name")
                && target.unwrap_or(namespace(chart)) == annotation(workload, "meta.helm.sh/release-namespace")
        })
    }

    /// Fills in the steps, and returns the Ingresses that move.
    fn hand_over(&self, controller: &Controller<'_>, own: &Value, switch: &mut Switch) -> Vec<&Value> {
        let all = self.all("IngressClass");
        let classes = Vec::from_iter(all.iter().filter(|class| controller.has_class(class)));
        let has_default = all.iter().any(is_default);
        let takes_classless = !has_default || classes.iter().copied().any(is_default);
        let moves = |ingress: &&Value| match class_of(ingress) {
            "" => takes_classless,
            wanted => classes.iter().any(|class| name(class) == wanted),
        };
        let ingresses = Vec::from_iter(self.all("Ingress").iter().filter(moves));
        let stop = self.stop(controller);
        let mut start = grants::writes(self, &ingresses, &mut switch.report);
        for class in classes {
            switch.report.add(class_finding(name(class)));
            let metadata = json!({
                "name": name(class), "labels": class["metadata"]["labels"], "annotations": class["metadata"]["annotations"],
            });
            start.push([&json!({"controller": OUR_GATEWAY}), &class["spec"]].map(|spec| Write {
                path: format!("{CLASSES}/{}", name(class)),
                body: json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": metadata, "spec": spec}),
                replaces: true,
            }));
        }
        if !has_default {
            start.push(annotate(
                format!("{CLASSES}/{OUR_CLASS}"),
                own,
                DEFAULT_INGRESS_CLASS,
                "true",
            ));
        }
        for ingress in &ingresses {
            let path = path_of("/apis/networking.k8s.io/v1", "ingresses", ingress);
            // An address in the status then shows that the gateway has taken the Ingress.
            let cleared = json!({"status": {"loadBalancer": {"ingress": null}}});
            switch.start.push(patch(format!("{path}/status"), cleared));
            let address = self.addresses(ingress).first().copied();
            switch.sites.extend(sites(ingress, &path, address));
        }
        switch.undo = stop.iter().chain(&start).rev().map(|[_, undo]| undo.clone()).collect();
        switch.stop = stop.into_iter().map(|[write, _]| write).collect();
        switch.start.extend(start.into_iter().map(|[write, _]| write));
        switch.controller = controller.title();
        switch.pods = format!("/api/v1/namespaces/{}/pods", namespace(controller.workload));
        let labels =
            ["spec.selector.matchLabels", "spec.template.metadata.labels"].map(|path| at(controller.workload, path));
        switch.selector = format_labels(labels[usize::from(is_empty(labels[0]))]);
        ingresses
    }
}

/// Helm reads `helm.sh/resource-policy` from the release's manifest when it uninstalls, so no annotation protects a class.
fn class_finding(class: &str) -> Finding {
    Finding::new(
        Severity::Warning,
        "class-uninstall",
        format!("if you uninstall the stopped controller, its IngressClass {class} is deleted, and its sites go down"),
        format!(
            "before you uninstall it, run `kubectl get ingressclass {class} -o yaml > class.yaml`; afterwards, run \
             `kubectl create -f class.yaml`"
        ),
    )
}

/// Returns a site for each host of an Ingress, with its first path up to any special character.
fn sites(ingress: &Value, api_path: &str, address: Option<&str>) -> Vec<Site> {
    let mut first = BTreeMap::new();
    for (host, path) in paths(ingress) {
        first.entry(host).or_insert(text(&path["path"]));
    }
    if first.is_empty() {
        first.insert("", "/");
    }
    let site = |(host, path): (&str, &str)| {
        let is_plain = |char: &char| char.is_ascii_alphanumeric() || "/-_.".contains(*char);
        let path = String::from_iter(path.trim_start_matches('/').chars().take_while(is_plain));
        Site {
            ingress: api_path.to_owned(),
            host: if host.is_empty() {
                "any.invalid".to_owned()
            } else {
                host.replace('*', "any")
            },
            path: format!("/{path}"),
            address: address.map(str::to_owned),
        }
    };
    first.into_iter().map(site).collect()
}

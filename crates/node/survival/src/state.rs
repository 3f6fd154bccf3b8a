//! The stored objects, reduced to what the model reads. It is updated one object at a time.
//!
//! Each method takes the object's `NAMESPACE/NAME` or name, and its new version or `None` for a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_features::Features;
use engenho_scheduler::{Cluster, Config, Labels, PvInfo, PvcInfo, StorageClassInfo};
use engenho_volume_api::{TOPOLOGY_KEY, Volume};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use crate::addresses::Address;
use crate::data::LocalVolume;
use crate::pod::{PodFacts, Template};
use crate::symptom::{bounded, unix_ms};

/// A kind of workload controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Controller {
    /// `apps/v1`
    Deployment,
    /// `apps/v1`
    ReplicaSet,
    /// `apps/v1`
    StatefulSet,
    /// `v1`
    ReplicationController,
    /// `batch/v1`
    Job,
}

/// The failure that a controller reports in a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    PodsNotCreated,
    RolloutStalled,
    JobFailed,
}

#[derive(Debug)]
pub(crate) struct ControllerFacts {
    /// True if its template sets `nodeName`.
    pub is_pinned: bool,
    /// True if `spec.replicas` is above 0, and it is not being deleted.
    pub wants_pods: bool,
    /// The subject of its own controller.
    pub owner: Option<String>,
    pub created_ms: i64,
    pub failure: Option<(Failure, String)>,
}

#[derive(Debug)]
pub(crate) struct LoadBalancer {
    pub created_ms: i64,
    pub has_address: bool,
    /// The selector, with `externalTrafficPolicy: Local`.
    local_selector: Option<Labels>,
}

/// The cluster's objects.
pub struct State {
    /// The scheduler's snapshot.
    pub(crate) cluster: Cluster,
    /// `None` if the built-in scheduler or controllers are disabled.
    pub(crate) scheduler: Option<Arc<Config>>,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) pods: BTreeMap<String, PodFacts>,
    templates: BTreeMap<String, Arc<Template>>,
    /// By subject.
    pub(crate) controllers: BTreeMap<String, ControllerFacts>,
    /// The creation times of the claims that are not bound.
    pub(crate) unbound_claims: BTreeMap<String, i64>,
    pub(crate) local_volumes: BTreeMap<String, LocalVolume>,
    /// The PersistentVolumes that are a directory of whichever node mounts them.
    pub(crate) host_paths: BTreeMap<String, ()>,
    pub(crate) volumes: BTreeMap<String, Volume>,
    pub(crate) load_balancers: BTreeMap<String, LoadBalancer>,
    pub(crate) addresses: BTreeMap<String, Address>,
    /// The plurals of the kinds of which an object is missing here, because it cannot be decoded.
    pub undecodable: Vec<&'static str>,
}

fn put<T>(rows: &mut BTreeMap<String, T>, key: &str, row: Option<T>) {
    match row {
        Some(row) => rows.insert(key.to_owned(), row),
        None => rows.remove(key),
    };
}

impl State {
    /// Returns the state of a cluster without objects. `scheduler` is `None` if other programs replace and place pods.
    pub fn new(features: Features, scheduler: Option<Arc<Config>>) -> Self {
        Self {
            cluster: Cluster::new(features),
            scheduler,
            nodes: BTreeMap::new(),
            pods: BTreeMap::new(),
            templates: BTreeMap::new(),
            controllers: BTreeMap::new(),
            unbound_claims: BTreeMap::new(),
            local_volumes: BTreeMap::new(),
            host_paths: BTreeMap::new(),
            volumes: BTreeMap::new(),
            load_balancers: BTreeMap::new(),
            addresses: BTreeMap::new(),
            undecodable: Vec::new(),
        }
    }

    /// Sets a Node.
    pub fn set_node(&mut self, name: &str, mut node: Option<Node>) {
        match &mut node {
            Some(node) => {
                node.status.get_or_insert_default().images = None;
                self.cluster.upsert_node(node);
            }
            None => self.cluster.remove_node(name),
        }
        put(&mut self.nodes, name, node);
    }

    /// Sets a Namespace.
    pub fn set_namespace(&mut self, name: &str, namespace: Option<Namespace>) {
        match namespace {
            Some(it) => self
                .cluster
                .upsert_namespace(name, it.metadata.labels.unwrap_or_default()),
            None => self.cluster.remove_namespace(name),
        }
    }

    /// Sets a Pod.
    pub fn set_pod(&mut self, key: &str, pod: Option<Pod>) {
        match &pod {
            Some(pod) => self.cluster.upsert_pod(pod),
            None => self.cluster.remove_pod(key),
        }
        let share = |new: Template| Arc::clone(self.templates.entry(new.identity()).or_insert_with(|| Arc::new(new)));
        let facts = pod.map(|pod| PodFacts::new(&pod, share));
        put(&mut self.pods, key, facts);
    }

    /// Sets a workload controller.
    pub fn set_controller(&mut self, kind: Controller, key: &str, object: Option<Value>) {
        let kind = match kind {
            Controller::Deployment => "deployment",
            Controller::ReplicaSet => "replicaset",
            Controller::StatefulSet => "statefulset",
            Controller::ReplicationController => "replicationcontroller",
            Controller::Job => "job",
        };
        let subject = format!("{kind}/{key}");
        let facts = object.map(|object| ControllerFacts::new(&object));
        put(&mut self.controllers, &subject, facts);
    }

    /// Sets a PersistentVolumeClaim.
    pub fn set_claim(&mut self, key: &str, claim: Option<PersistentVolumeClaim>) {
        let info = claim.as_ref().map(PvcInfo::new);
        let is_unbound = info.as_ref().is_some_and(|info| !info.bound && !info.leaving);
        let created_ms = claim.map(|claim| unix_ms(claim.metadata.creation_timestamp.as_ref()));
        put(&mut self.unbound_claims, key, created_ms.filter(|_| is_unbound));
        put(&mut self.cluster.storage.claims, key, info);
    }

    /// Sets a PersistentVolume.
    pub fn set_persistent_volume(&mut self, name: &str, volume: Option<PersistentVolume>) {
        let json = volume.as_ref().and_then(|volume| serde_json::to_value(volume).ok());
        let host_path = volume.as_ref().and_then(|it| it.spec.as_ref()?.host_path.as_ref());
        put(&mut self.host_paths, name, host_path.map(|_| ()));
        put(&mut self.local_volumes, name, json.as_ref().and_then(LocalVolume::of));
        put(
            &mut self.cluster.storage.volumes,
            name,
            volume.as_ref().map(PvInfo::new),
        );
    }

    /// Sets a StorageClass.
    pub fn set_storage_class(&mut self, name: &str, class: Option<StorageClass>) {
        let info = class.as_ref().map(StorageClassInfo::new);
        put(&mut self.cluster.storage.classes, name, info);
    }

    /// Sets a Volume.
    pub fn set_volume(&mut self, name: &str, volume: Option<Volume>) {
        put(&mut self.volumes, name, volume);
    }

    /// Sets a Service.
    pub fn set_service(&mut self, key: &str, service: Option<Service>) {
        put(&mut self.load_balancers, key, service.and_then(LoadBalancer::of));
    }

    /// Sets the Lease of a virtual IP.
    pub fn set_address(&mut self, key: &str, lease: Option<Lease>) {
        put(&mut self.addresses, key, lease.as_ref().and_then(Address::of));
    }

    /// Frees what deleted pods have shared. Call it after a batch of changes.
    pub fn prune(&mut self) {
        self.templates.retain(|_, template| Arc::strong_count(template) > 1);
    }

    /// Returns the images of the pods that have not ended.
    pub fn images(&self) -> BTreeSet<String> {
        let pods = self.pods.values().filter(|pod| !pod.has_ended);
        let images = BTreeSet::from_iter(pods.flat_map(|pod| &pod.template.images));
        images.into_iter().cloned().collect()
    }

    /// Returns a Node's label `kubernetes.io/hostname`.
    pub(crate) fn host_of<'a>(&'a self, node: &'a str) -> &'a str {
        let labels = self.nodes.get(node).and_then(|node| node.metadata.labels.as_ref());
        labels
            .and_then(|labels| labels.get(TOPOLOGY_KEY))
            .map_or(node, String::as_str)
    }

    /// Returns the nodes with a ready pod of a Service, if it has `externalTrafficPolicy: Local`.
    pub(crate) fn local_endpoints(&self, service: &str) -> Option<BTreeSet<&str>> {
        let selector = self.load_balancers.get(service)?.local_selector.as_ref()?;
        let namespace = service.split('/').next()?;
        let is_selected = |pod: &&PodFacts| {
            let labels = pod.template.pod.metadata.labels.as_ref();
            let has = |(key, value): (&String, &String)| labels.and_then(|labels| labels.get(key)) == Some(value);
            pod.is_serving() && pod.namespace() == namespace && !selector.is_empty() && selector.iter().all(has)
        };
        let pods = self.pods.values().filter(is_selected);
        Some(pods.map(|pod| pod.node.as_str()).collect())
    }
}

impl ControllerFacts {
    fn new(object: &Value) -> Self {
        let metadata = &object["metadata"];
        let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let owner = owners.find(|owner| owner["controller"] == true).and_then(|owner| {
            let kind = owner["kind"].as_str()?.to_lowercase();
            let namespace = metadata["namespace"].as_str()?;
            Some(format!("{kind}/{namespace}/{}", owner["name"].as_str()?))
        });
        let failure = |condition: &Value| {
            let failure = match (condition["type"].as_str()?, condition["status"].as_str()?) {
                ("ReplicaFailure", "True") => Failure::PodsNotCreated,
                ("Progressing", "False") if condition["reason"] == "ProgressDeadlineExceeded" => {
                    Failure::RolloutStalled
                }
                ("Failed", "True") => Failure::JobFailed,
                _ => return None,
            };
            Some((failure, bounded(condition["message"].as_str().unwrap_or_default())))
        };
        let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let created = serde_json::from_value::<Time>(metadata["creationTimestamp"].clone());
        let node = object["spec"]["template"]["spec"]["nodeName"].as_str();
        Self {
            is_pinned: node.is_some_and(|name| !name.is_empty()),
            wants_pods: object["spec"]["replicas"].as_u64() > Some(0) && metadata["deletionTimestamp"].is_null(),
            owner,
            created_ms: unix_ms(created.ok().as_ref()),
            failure: conditions.filter_map(failure).min_by_key(|(failure, _)| *failure as u8),
        }
    }
}

impl LoadBalancer {
    fn of(service: Service) -> Option<Self> {
        let spec = service.spec.filter(|it| it.type_.as_deref() == Some("LoadBalancer"))?;
        let ingress = service.status.and_then(|status| status.load_balancer?.ingress);
        let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
        Some(Self {
            created_ms: unix_ms(service.metadata.creation_timestamp.as_ref()),
            has_address: ingress.is_some_and(|addresses| !addresses.is_empty()),
            local_selector: is_local.then(|| spec.selector.unwrap_or_default()),
        })
    }
}

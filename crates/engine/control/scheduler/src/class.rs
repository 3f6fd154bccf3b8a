//! Pod equivalence classes: the scheduling-relevant fields that all pods of one template share.
//!
//! A hundred thousand pods are mostly copies of a few templates. Their labels, requests and affinity are stored once
//! per class, with a pod count for each node, so a rule is evaluated once per class instead of once per pod.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::{Labels, Selector};
use k8s_openapi::api::core::v1::{Container, Pod, PodAffinityTerm, Volume, WeightedPodAffinityTerm};

use crate::resources::PodRequests;

/// A host port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    ip: String,
    protocol: String,
    port: i32,
}

impl Port {
    /// Returns whether two host ports conflict on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        let any = |port: &Self| port.ip == "0.0.0.0";
        self.port == other.port && self.protocol == other.protocol && (self.ip == other.ip || any(self) || any(other))
    }
}

/// An in-tree disk volume with restrictions on sharing between the pods of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// GCE persistent disk: name and read-only flag.
    Gce(String, bool),
    /// AWS EBS volume: ID.
    Ebs(String),
    /// iSCSI target: IQN and read-only flag.
    Iscsi(String, bool),
    /// Ceph RBD image: monitors, pool, image and read-only flag.
    Rbd(BTreeSet<String>, String, String, bool),
}

impl Disk {
    fn new(volume: &Volume) -> Option<Self> {
        let only = |read_only: Option<bool>| read_only.unwrap_or(false);
        if let Some(disk) = &volume.gce_persistent_disk {
            return Some(Self::Gce(disk.pd_name.clone(), only(disk.read_only)));
        }
        if let Some(disk) = &volume.aws_elastic_block_store {
            return Some(Self::Ebs(disk.volume_id.clone()));
        }
        if let Some(disk) = &volume.iscsi {
            return Some(Self::Iscsi(disk.iqn.clone(), only(disk.read_only)));
        }
        let disk = volume.rbd.as_ref()?;
        let pool = disk.pool.clone().unwrap_or_else(|| "rbd".to_owned());
        let monitors = disk.monitors.iter().cloned().collect();
        Some(Self::Rbd(monitors, pool, disk.image.clone(), only(disk.read_only)))
    }

    /// Returns whether two disks conflict on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Gce(a, read), Self::Gce(b, also)) | (Self::Iscsi(a, read), Self::Iscsi(b, also)) => {
                a == b && !(*read && *also)
            }
            (Self::Ebs(a), Self::Ebs(b)) => a == b,
            (Self::Rbd(a, pool, image, read), Self::Rbd(b, pool2, image2, also)) => {
                pool == pool2 && image == image2 && !a.is_disjoint(b) && !(*read && *also)
            }
            _ => false,
        }
    }
}

/// A compiled pod affinity or anti-affinity term.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// The `topologyKey`.
    pub topology: String,
    selector: Selector,
    namespaces: BTreeSet<String>,
    namespace_selector: Option<Selector>,
}

impl Term {
    fn new(term: &PodAffinityTerm, namespace: &str) -> Self {
        let mut namespaces: BTreeSet<_> = term.namespaces.iter().flatten().cloned().collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(namespace.to_owned());
        }
        Self {
            topology: term.topology_key.clone(),
            selector: label_selector!(term.label_selector.as_ref()),
            namespaces,
            namespace_selector: term
                .namespace_selector
                .as_ref()
                .map(|selector| label_selector!(Some(selector))),
        }
    }

    /// Returns whether the term matches a pod with these labels. `of_namespace` are the labels of its namespace.
    pub fn matches(&self, namespace: &str, of_namespace: &Labels, labels: &Labels) -> bool {
        let here = self.namespaces.contains(namespace)
            || self
                .namespace_selector
                .as_ref()
                .is_some_and(|selector| selector.matches(of_namespace));
        here && self.selector.matches(labels)
    }

    /// Like [`matches`](Self::matches), but assumes that any namespace selector matches.
    pub fn may_match(&self, namespace: &str, labels: &Labels) -> bool {
        (self.namespace_selector.is_some() || self.namespaces.contains(namespace)) && self.selector.matches(labels)
    }
}

/// A pod's inter-pod affinity and anti-affinity.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Affinity {
    /// Required affinity terms.
    pub required: Vec<Term>,
    /// Required anti-affinity terms.
    pub required_anti: Vec<Term>,
    /// Preferred terms with their weights, which are negative for anti-affinity.
    pub preferred: Vec<(i64, Term)>,
}

impl Affinity {
    fn new(pod: &Pod, namespace: &str) -> Option<Arc<Self>> {
        let affinity = pod.spec.as_ref()?.affinity.as_ref()?;
        let (required, required_anti) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
        let terms = |terms: Option<&Vec<PodAffinityTerm>>| -> Vec<Term> {
            terms
                .into_iter()
                .flatten()
                .map(|term| Term::new(term, namespace))
                .collect()
        };
        let weighted = |terms: Option<&Vec<WeightedPodAffinityTerm>>, sign: i64| -> Vec<(i64, Term)> {
            let one = |term: &WeightedPodAffinityTerm| {
                (
                    sign * i64::from(term.weight),
                    Term::new(&term.pod_affinity_term, namespace),
                )
            };
            terms.into_iter().flatten().map(one).collect()
        };
        let mut preferred = weighted(
            required.and_then(|required| required.preferred_during_scheduling_ignored_during_execution.as_ref()),
            1,
        );
        preferred.extend(weighted(
            required_anti.and_then(|required_anti| {
                required_anti
                    .preferred_during_scheduling_ignored_during_execution
                    .as_ref()
            }),
            -1,
        ));
        let all = Self {
            required: terms(
                required.and_then(|required| required.required_during_scheduling_ignored_during_execution.as_ref()),
            ),
            required_anti: terms(required_anti.and_then(|required_anti| {
                required_anti
                    .required_during_scheduling_ignored_during_execution
                    .as_ref()
            })),
            preferred,
        };
        (all != Self::default()).then(|| Arc::new(all))
    }

    /// Returns the topology keys of all terms.
    pub fn topologies(&self) -> impl Iterator<Item = &str> {
        let preferred = self.preferred.iter().map(|(_, term)| term);
        let terms = self.required.iter().chain(&self.required_anti).chain(preferred);
        terms.map(|term| term.topology.as_str())
    }
}

/// The fields of a pod that scheduling reads.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class {
    /// Namespace.
    pub namespace: String,
    /// Labels.
    pub labels: Labels,
    /// Priority.
    pub priority: i32,
    /// Set if the pod is terminating.
    pub leaving: bool,
    /// Resource requests.
    pub needs: PodRequests,
    /// Host ports.
    pub ports: Vec<Port>,
    /// Disks with sharing restrictions.
    pub disks: Vec<Disk>,
    /// Inter-pod affinity, if any.
    pub affinity: Option<Arc<Affinity>>,
}

impl Class {
    /// Extracts the class of a pod.
    pub fn new(pod: &Pod) -> Self {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let spec = pod.spec.as_ref();
        let volumes = spec.and_then(|spec| spec.volumes.as_ref()).into_iter().flatten();
        Self {
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            priority: spec.and_then(|spec| spec.priority).unwrap_or(0),
            leaving: pod.metadata.deletion_timestamp.is_some(),
            needs: PodRequests::new(pod),
            ports: host_ports(pod),
            disks: volumes.filter_map(Disk::new).collect(),
            affinity: Affinity::new(pod, &namespace),
            namespace,
        }
    }
}

/// Returns the host ports of a pod's containers and sidecars.
fn host_ports(pod: &Pod) -> Vec<Port> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let sidecars = spec.init_containers.iter().flatten().filter(sidecar);
    let ports = spec
        .containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten());
    let text = |value: Option<&String>, default: &str| match value {
        Some(value) if !value.is_empty() => value.clone(),
        _ => default.to_owned(),
    };
    ports
        .filter_map(|port| {
            Some(Port {
                ip: text(port.host_ip.as_ref(), "0.0.0.0"),
                protocol: text(port.protocol.as_ref(), "TCP"),
                port: port.host_port.filter(|port| *port > 0)?,
            })
        })
        .collect()
}

/// A PersistentVolumeClaim that a pod uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClaimUse {
    /// Name of the claim, in the pod's namespace.
    pub name: String,
    /// Set for the claim of a generic ephemeral volume.
    pub ephemeral: bool,
}

/// Returns the PersistentVolumeClaims of a pod's volumes.
pub(crate) fn claims_of(pod: &Pod) -> Vec<ClaimUse> {
    let volumes = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.volumes.as_ref())
        .into_iter()
        .flatten();
    volumes
        .filter_map(|volume| {
            if let Some(claim) = &volume.persistent_volume_claim {
                return Some(ClaimUse {
                    name: claim.claim_name.clone(),
                    ephemeral: false,
                });
            }
            volume.ephemeral.as_ref().map(|_| ClaimUse {
                name: format!("{}-{}", pod.metadata.name.as_deref().unwrap_or_default(), volume.name),
                ephemeral: true,
            })
        })
        .collect()
}

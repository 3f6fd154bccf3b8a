//! What the scheduler keeps of a pod: a class, which all pods of one template share.
//!
//! A hundred thousand pods are mostly copies of a few templates. What a decision asks of them (labels, requests,
//! affinity) is kept once a class, with a count for each node, so that a rule is evaluated once a class, not once a pod.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_apimachinery::selector::{Labels, Selector};
use k8s_openapi::api::core::v1::{Container, Pod, PodAffinityTerm, Volume, WeightedPodAffinityTerm};

use crate::resources::Needs;

/// A port that a pod takes of its node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    ip: String,
    protocol: String,
    port: i32,
}

impl Port {
    /// Whether two pods cannot have both on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        let any = |port: &Self| port.ip == "0.0.0.0";
        self.port == other.port && self.protocol == other.protocol && (self.ip == other.ip || any(self) || any(other))
    }
}

/// A disk that not every pair of pods can share on one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// A disk of GCE by name; read only.
    Gce(String, bool),
    /// A volume of EBS by id.
    Ebs(String),
    /// A target of iSCSI by name; read only.
    Iscsi(String, bool),
    /// An image of Ceph: monitors, pool and image; read only.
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

    /// Whether two pods cannot use both on one node.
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

/// Pods that another pod wants near or far.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    /// The label of nodes whose equal values are one place.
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

    /// Whether pods with these labels in this namespace are meant.
    pub fn matches(&self, namespace: &str, of_namespace: &Labels, labels: &Labels) -> bool {
        let here = self.namespaces.contains(namespace)
            || self
                .namespace_selector
                .as_ref()
                .is_some_and(|selector| selector.matches(of_namespace));
        here && self.selector.matches(labels)
    }

    /// Whether such pods might be meant when the labels of their namespace are not known.
    pub fn may_match(&self, namespace: &str, labels: &Labels) -> bool {
        (self.namespace_selector.is_some() || self.namespaces.contains(namespace)) && self.selector.matches(labels)
    }
}

/// Which pods a pod wants near or far.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Affinity {
    /// Must be near.
    pub near: Vec<Term>,
    /// Must be far.
    pub far: Vec<Term>,
    /// Should be near (a positive weight) or far (a negative one).
    pub preferred: Vec<(i64, Term)>,
}

impl Affinity {
    fn new(pod: &Pod, namespace: &str) -> Option<Arc<Self>> {
        let affinity = pod.spec.as_ref()?.affinity.as_ref()?;
        let (near, far) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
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
            near.and_then(|near| near.preferred_during_scheduling_ignored_during_execution.as_ref()),
            1,
        );
        preferred.extend(weighted(
            far.and_then(|far| far.preferred_during_scheduling_ignored_during_execution.as_ref()),
            -1,
        ));
        let all = Self {
            near: terms(near.and_then(|near| near.required_during_scheduling_ignored_during_execution.as_ref())),
            far: terms(far.and_then(|far| far.required_during_scheduling_ignored_during_execution.as_ref())),
            preferred,
        };
        (all != Self::default()).then(|| Arc::new(all))
    }

    /// The topologies that the terms speak of.
    pub fn topologies(&self) -> impl Iterator<Item = &str> {
        let preferred = self.preferred.iter().map(|(_, term)| term);
        let terms = self.near.iter().chain(&self.far).chain(preferred);
        terms.map(|term| term.topology.as_str())
    }
}

/// What decisions ask of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class {
    /// Its namespace.
    pub namespace: String,
    /// Its labels.
    pub labels: Labels,
    /// Its priority.
    pub priority: i32,
    /// Whether it is being deleted.
    pub leaving: bool,
    /// What it needs.
    pub needs: Needs,
    /// The ports that it takes of its node.
    pub ports: Vec<Port>,
    /// Its disks that are not shared freely.
    pub disks: Vec<Disk>,
    /// Which pods it wants near or far.
    pub affinity: Option<Arc<Affinity>>,
}

impl Class {
    /// The class of a pod.
    pub fn new(pod: &Pod) -> Self {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let spec = pod.spec.as_ref();
        let volumes = spec.and_then(|spec| spec.volumes.as_ref()).into_iter().flatten();
        Self {
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            priority: spec.and_then(|spec| spec.priority).unwrap_or(0),
            leaving: pod.metadata.deletion_timestamp.is_some(),
            needs: Needs::new(pod),
            ports: host_ports(pod),
            disks: volumes.filter_map(Disk::new).collect(),
            affinity: Affinity::new(pod, &namespace),
            namespace,
        }
    }
}

/// The ports of the node that containers and sidecars take.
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

/// A claim that a pod uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimUse {
    /// Its name, in the pod's namespace.
    pub name: String,
    /// Whether it is made for the pod and lives as long.
    pub ephemeral: bool,
}

/// The claims of a pod's volumes.
pub fn claims_of(pod: &Pod) -> Vec<ClaimUse> {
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

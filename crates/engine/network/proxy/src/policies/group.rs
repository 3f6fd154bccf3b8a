//! Pods that a rule names by their labels, as a set of addresses that follows them.

use std::collections::BTreeSet;

use engenho_apimachinery::selector::{Labels, Selector};
use engenho_nft::{Field, Name, Protocol, Set, Value, Version};

use super::facts::{PodFacts, namespace_of};
use crate::ranges;
use crate::roster::Key;

/// Pods by namespace and labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodPeer {
    pub namespaces: Namespaces,
    pub pods: Selector,
}

/// Where the pods are.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespaces {
    One(Box<str>),
    /// Those with such labels.
    Selected(Selector),
}

/// Pods that are any of several peers. Policies that name the same pods share a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub peers: BTreeSet<PodPeer>,
    /// Only what they have at a port of this name. The elements are then address, protocol and port.
    pub port: Option<(Protocol, Box<str>)>,
    /// The sets for each version of IP. Their names say what the group is.
    sets: [Name; 2],
}

impl Group {
    pub fn new(peers: BTreeSet<PodPeer>, port: Option<(Protocol, Box<str>)>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{peers:?} {port:?}").as_bytes());
        let digest = ranges::short(&hasher);
        let kind = if port.is_some() { "ports-of" } else { "pods" };
        Self {
            peers,
            port,
            sets: Version::ALL.map(|version| format!("{kind}-{digest}-{version}").into()),
        }
    }

    /// All pods of the cluster that have a port of this name.
    pub fn with_port(protocol: Protocol, name: &str) -> Self {
        let everything = Selector::of_labels(&Labels::new());
        let all = PodPeer {
            namespaces: Namespaces::Selected(everything.clone()),
            pods: everything,
        };
        Self::new(BTreeSet::from([all]), Some((protocol, name.into())))
    }

    /// The name of the set for a version of IP.
    pub fn name(&self, version: Version) -> &Name {
        match version {
            Version::V4 => &self.sets[0],
            Version::V6 => &self.sets[1],
        }
    }

    /// The set for a version of IP.
    pub fn set(&self, version: Version) -> Set {
        let address = version.field();
        match self.port {
            None => Set::new(self.name(version).clone(), &[address]),
            Some(_) => Set::new(self.name(version).clone(), &[address, Field::Protocol, Field::Port]),
        }
    }

    /// Whether it is a matter of the labels of namespaces.
    pub fn selects_namespaces(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| matches!(peer.namespaces, Namespaces::Selected(_)))
    }

    /// The elements that a pod is there by. `namespace` has the labels of its namespace; one that isn't known is in no
    /// group that asks for them.
    pub fn elements(&self, pod: &PodFacts, namespace: Option<&Labels>) -> Vec<(&Name, Key)> {
        if !self.peers.iter().any(|peer| peer.selects(pod, namespace)) {
            return Vec::new();
        }
        let element = |values: &[Value], address| {
            let set = self.name(Version::of(address));
            (set, Key::new(&engenho_nft::join(values)))
        };
        let addresses = pod.addresses.iter().copied();
        let Some((protocol, name)) = &self.port else {
            return addresses
                .map(|address| element(&[Value::Address(address)], address))
                .collect();
        };
        let ports = pod
            .ports
            .iter()
            .filter(|port| port.name == *name && port.protocol == *protocol);
        let of_port = |port: u16| {
            let addresses = pod.addresses.iter().copied();
            addresses.map(move |address| {
                let values = [Value::Address(address), Value::Protocol(*protocol), Value::Port(port)];
                element(&values, address)
            })
        };
        ports.flat_map(|port| of_port(port.number)).collect()
    }
}

impl PodPeer {
    fn selects(&self, pod: &PodFacts, namespace: Option<&Labels>) -> bool {
        let here = match &self.namespaces {
            Namespaces::One(name) => **name == *namespace_of(&pod.name),
            Namespaces::Selected(selector) => namespace.is_some_and(|labels| selector.matches(labels)),
        };
        here && self.pods.matches(&pod.labels)
    }
}

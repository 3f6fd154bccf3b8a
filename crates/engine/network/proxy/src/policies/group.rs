//! Peer groups: the pods that a NetworkPolicy rule selects, kept as an nftables set of their IPs.

use std::collections::BTreeSet;

use engenho_apimachinery::selector::{Labels, Selector};
use engenho_nft::{Field, Name, Protocol, Set, Value, Version};

use super::hosts::HostInfo;
use super::info::{PodInfo, namespace_of};
use crate::counted_set::Key;
use crate::ranges;

/// A peer's namespace and pod selectors.
///
/// Set names are hashes of the `Debug` form, so renaming this type or its fields renames sets in the kernel.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PodPeer {
    pub namespaces: Namespaces,
    pub pods: Selector,
}

/// The namespaces of a peer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Namespaces {
    One(Box<str>),
    /// Namespaces that match a `namespaceSelector`.
    Selected(Selector),
    /// No namespace, but the nodes' hosts.
    Hosts,
}

/// The pods that match any of several peers. Policies with the same peers share a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub peers: BTreeSet<PodPeer>,
    /// Restricts the group to a named port. Elements are then address, protocol and port.
    pub port: Option<(Protocol, Box<str>)>,
    /// Set names for IPv4 and IPv6, derived from the peers and the port.
    sets: [Name; 2],
}

impl Group {
    pub(crate) fn new(peers: BTreeSet<PodPeer>, port: Option<(Protocol, Box<str>)>) -> Self {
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

    /// Returns the group of all pods in the cluster that have this named port.
    pub(crate) fn with_port(protocol: Protocol, name: &str) -> Self {
        let everything = Selector::of_labels(&Labels::new());
        let all = PodPeer {
            namespaces: Namespaces::Selected(everything.clone()),
            pods: everything,
        };
        Self::new(BTreeSet::from([all]), Some((protocol, name.into())))
    }

    /// Returns the set's name for an IP family.
    pub(crate) fn name(&self, version: Version) -> &Name {
        match version {
            Version::V4 => &self.sets[0],
            Version::V6 => &self.sets[1],
        }
    }

    /// Returns the set's definition for an IP family.
    pub(crate) fn set(&self, version: Version) -> Set {
        let address = version.field();
        match self.port {
            None => Set::new(self.name(version).clone(), &[address]),
            Some(_) => Set::new(self.name(version).clone(), &[address, Field::Protocol, Field::Port]),
        }
    }

    /// Returns whether membership depends on namespace labels.
    pub(crate) fn selects_namespaces(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| matches!(peer.namespaces, Namespaces::Selected(_)))
    }

    /// Returns the set elements that a host contributes. It has no named ports.
    pub(crate) fn host_elements(&self, host: &HostInfo) -> Vec<(&Name, Key)> {
        if self.port.is_some() || !self.peers.iter().any(PodPeer::is_hosts) {
            return Vec::new();
        }
        let element = |address| {
            (
                self.name(Version::of(address)),
                Key::new(&engenho_nft::join(&[Value::Address(address)])),
            )
        };
        host.addresses.iter().copied().map(element).collect()
    }

    /// Returns the set elements that a pod contributes. `namespace` holds its namespace's labels; an unknown namespace
    /// matches no `namespaceSelector`.
    pub(crate) fn elements(&self, pod: &PodInfo, namespace: Option<&Labels>) -> Vec<(&Name, Key)> {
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
        let of_port = |port: u16| {
            let addresses = pod.addresses.iter().copied();
            addresses.map(move |address| {
                let values = [Value::Address(address), Value::Protocol(*protocol), Value::Port(port)];
                element(&values, address)
            })
        };
        pod.ports_named(name, *protocol).flat_map(of_port).collect()
    }
}

impl PodPeer {
    /// Returns whether the peer stands for the nodes' hosts.
    pub(crate) fn is_hosts(&self) -> bool {
        self.namespaces == Namespaces::Hosts
    }

    fn selects(&self, pod: &PodInfo, namespace: Option<&Labels>) -> bool {
        let here = match &self.namespaces {
            Namespaces::One(name) => **name == *namespace_of(&pod.name),
            Namespaces::Selected(selector) => namespace.is_some_and(|labels| selector.matches(labels)),
            Namespaces::Hosts => false,
        };
        here && self.pods.matches(&pod.labels)
    }
}

//! Host port changes and conflict detection, computed from the existing mappings. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{HostPort, HostPortError};
use crate::{Flow, Protocol, Version};

/// A host port with its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OwnedPort {
    pub owner: String,
    pub port: HostPort,
}

/// Mappings to remove and to add.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub remove: Vec<OwnedPort>,
    pub add: Vec<OwnedPort>,
}

/// The identity of a host port. Two mappings with the same key conflict.
type PortKey = (Version, Protocol, u16, Option<IpAddr>);

impl HostPort {
    fn port_key(&self) -> PortKey {
        (Version::of(self.pod_ip), self.protocol, self.host_port, self.host_ip)
    }

    fn check(&self) -> Result<(), HostPortError> {
        if self.host_port == 0 || self.pod_port == 0 {
            return Err(HostPortError::Zero(self.pod_ip));
        }
        match self.host_ip {
            Some(host) if Version::of(host) != Version::of(self.pod_ip) => {
                Err(HostPortError::Versions { host, pod: self.pod_ip })
            }
            _ => Ok(()),
        }
    }
}

/// Plans the replacement of the ports of `owner`.
pub(super) fn add(held: &[OwnedPort], owner: &str, ports: &[HostPort]) -> Result<Changes, HostPortError> {
    let mut wanted = BTreeMap::<PortKey, HostPort>::new();
    for port in ports {
        port.check()?;
        if wanted
            .insert(port.port_key(), *port)
            .is_some_and(|before| before != *port)
        {
            return Err(HostPortError::Twice {
                port: port.host_port,
                protocol: port.protocol,
            });
        }
    }
    let mut changes = Changes::default();
    for other in held {
        let port_key = other.port.port_key();
        if other.owner != owner {
            if wanted.contains_key(&port_key) {
                return Err(HostPortError::Taken {
                    port: other.port.host_port,
                    protocol: other.port.protocol,
                    owner: other.owner.clone(),
                });
            }
        } else if wanted.get(&port_key) == Some(&other.port) {
            wanted.remove(&port_key);
        } else {
            changes.remove.push(other.clone());
        }
    }
    changes.add.extend(wanted.into_values().map(|port| OwnedPort {
        owner: owner.to_owned(),
        port,
    }));
    Ok(changes)
}

/// Plans the removal of the ports of owners that `kept` rejects.
pub(super) fn keep(held: &[OwnedPort], kept: impl Fn(&str) -> bool) -> Changes {
    Changes {
        remove: held.iter().filter(|held| !kept(&held.owner)).cloned().collect(),
        add: Vec::new(),
    }
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.add.is_empty()
    }

    /// Returns the mappings after these changes.
    pub(crate) fn apply(&self, held: &[OwnedPort]) -> Vec<OwnedPort> {
        let removed: BTreeSet<&HostPort> = self.remove.iter().map(|held| &held.port).collect();
        let stays = held.iter().filter(|held| !removed.contains(&held.port));
        stays.chain(&self.add).cloned().collect()
    }

    pub(crate) fn has_udp(&self, version: Version) -> bool {
        let both = self.remove.iter().chain(&self.add);
        both.map(|held| &held.port)
            .any(|port| port.protocol == Protocol::Udp && Version::of(port.pod_ip) == version)
    }

    /// Returns whether a UDP conntrack entry uses a removed mapping, or bypasses an added one.
    pub(crate) fn makes_stale(&self, flow: &Flow) -> bool {
        let to = flow.original.destination;
        let through = |port: &HostPort| {
            port.protocol == Protocol::Udp
                && port.host_port == to.port()
                && Version::of(port.pod_ip) == Version::of(to.ip())
                && port.host_ip.is_none_or(|address| address == to.ip())
        };
        let reaches = |port: &HostPort| flow.reply.source == (port.pod_ip, port.pod_port).into();
        let closed = |held: &OwnedPort| through(&held.port) && reaches(&held.port);
        let opened = |held: &OwnedPort| through(&held.port) && !reaches(&held.port);
        self.remove.iter().any(closed) || self.add.iter().any(opened)
    }
}

//! A member, as the model sees it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use revoada_core::Role;

/// The failure detector's opinion of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It sends heartbeats.
    Up,
    /// It is not known to be up or dead. Nothing counts on it.
    Suspect,
    /// It has been silent for too long.
    Dead,
}

/// The effect of the loss of a relay that others depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SoleRelay {
    /// The voters no longer reach each other.
    EndsQuorum,
    /// These members no longer reach the voters.
    CutsOff(Vec<String>),
}

/// A member's ability to hold virtual IPs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The links on which it can announce an address.
    pub networks: Vec<IpNet>,
    /// The virtual IP at which it can serve the API.
    pub serves_api_at: Option<IpAddr>,
    /// True if it serves Gateways and Ingresses.
    pub serves_gateways: bool,
    /// True if it forwards traffic to Services.
    pub serves_services: bool,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Name of the member and its Node.
    pub name: String,
    /// Its role in Raft.
    pub role: Role,
    /// Its liveness.
    pub presence: Presence,
    /// True if it has an open replica that stores writes.
    pub has_replica: bool,
    /// True if it has a fault of its disk or its network.
    pub is_degraded: bool,
    /// True if it may be promoted to a voter.
    pub may_vote: bool,
    /// True if a drain keeps it from a vote that its class allows.
    pub is_drained: bool,
    /// True while a transition gives it a vote, or takes its vote.
    pub is_changing_vote: bool,
    /// Set if other members depend on it as a relay.
    pub relay: Option<SoleRelay>,
    /// The images, as pods name them, that no other member and no registry can supply. `None` if that is unknown.
    pub sole_images: Option<BTreeSet<String>>,
    /// Its part in serving virtual IPs.
    pub traffic: Traffic,
}

impl Machine {
    pub(crate) fn is_up(&self) -> bool {
        self.presence == Presence::Up
    }

    /// Returns whether its replica acknowledges writes.
    pub(crate) fn stores_writes(&self) -> bool {
        self.is_up() && self.has_replica
    }
}

/// The machines after the loss of one of them.
pub(crate) struct Outage<'a> {
    pub machines: &'a [Machine],
    pub lost: &'a Machine,
    /// Names of the machines that still take part.
    pub survivors: BTreeSet<&'a str>,
}

impl<'a> Outage<'a> {
    pub(crate) fn new(machines: &'a [Machine], lost: &'a Machine) -> Self {
        let up = machines.iter().filter(|machine| machine.is_up());
        let mut survivors = BTreeSet::from_iter(up.map(|machine| machine.name.as_str()));
        survivors.remove(lost.name.as_str());
        if let Some(SoleRelay::CutsOff(names)) = &lost.relay {
            survivors.retain(|survivor| names.iter().all(|name| name != survivor));
        }
        Self {
            machines,
            lost,
            survivors,
        }
    }

    pub(crate) fn survives(&self, name: &str) -> bool {
        self.survivors.contains(name)
    }

    pub(crate) fn surviving(&self) -> impl Iterator<Item = &'a Machine> {
        self.machines.iter().filter(|machine| self.survives(&machine.name))
    }
}

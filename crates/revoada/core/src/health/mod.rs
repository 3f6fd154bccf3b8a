//! The health model: a member is healthy if it makes progress, and not merely if it gossips.
//!
//! Each member turns its own [`Evidence`] into a [`Report`] with a [`Monitor`], and gossips that. Every member then
//! computes the same [`Verdicts`] from all reports. A report can condemn only its sender, so a lying member harms no
//! other.

mod latch;
mod monitor;
mod roles;
mod verdicts;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::monitor::{DiskEvidence, Evidence, Monitor, PathEvidence, ReplicaEvidence};
pub use self::verdicts::{Subject, Verdict, Verdicts};
use crate::id::MemberId;

/// Maximum number of faulty paths in a report.
pub const PATHS_MAX: usize = 16;

/// Maximum number of characters in a finding's detail.
pub const DETAIL_CHARS_MAX: usize = 300;

/// The reason why a member is unhealthy. The names are also those of alarms and of the reasons of Node conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// A write to the disk does not finish.
    DiskStalled,
    /// The disk fails writes with an error.
    DiskFailed,
    /// The replica is behind the others and does not advance.
    ReplicaStalled,
    /// Most paths to other members carry no packets, or only small ones.
    NetworkBlocked,
    /// Most paths to other members lose packets.
    NetworkLossy,
    /// Most paths to other members fail and return repeatedly.
    NetworkFlapping,
    /// No container can start.
    RuntimeFailed,
    /// A cause of a later release. It is shown, and nothing acts on it.
    #[serde(other)]
    Unhealthy,
}

impl Cause {
    /// All causes.
    pub const ALL: &[Self] = &[
        Self::DiskStalled,
        Self::DiskFailed,
        Self::ReplicaStalled,
        Self::NetworkBlocked,
        Self::NetworkLossy,
        Self::NetworkFlapping,
        Self::RuntimeFailed,
        Self::Unhealthy,
    ];

    /// Returns the stable name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::DiskStalled => "DiskStalled",
            Self::DiskFailed => "DiskFailed",
            Self::ReplicaStalled => "ReplicaStalled",
            Self::NetworkBlocked => "NetworkBlocked",
            Self::NetworkLossy => "NetworkLossy",
            Self::NetworkFlapping => "NetworkFlapping",
            Self::RuntimeFailed => "RuntimeFailed",
            Self::Unhealthy => "Unhealthy",
        }
    }

    /// Returns the cause with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|cause| cause.name() == name)
    }

    /// Returns the predicate of a sentence about the member, such as `has a disk that does not finish writes`.
    pub const fn predicate(self) -> &'static str {
        match self {
            Self::DiskStalled => "has a disk that does not finish writes",
            Self::DiskFailed => "has a disk that fails writes",
            Self::ReplicaStalled => "has a replica that is behind and does not advance",
            Self::NetworkBlocked => "cannot exchange packets with most members",
            Self::NetworkLossy => "loses packets to most members",
            Self::NetworkFlapping => "has a flapping network link",
            Self::RuntimeFailed => "cannot start containers",
            Self::Unhealthy => "is unhealthy",
        }
    }

    /// Returns whether the member's disk is at fault.
    pub const fn is_disk(self) -> bool {
        matches!(self, Self::DiskStalled | Self::DiskFailed)
    }

    /// Returns whether the member's network is at fault.
    pub const fn is_network(self) -> bool {
        matches!(self, Self::NetworkBlocked | Self::NetworkLossy | Self::NetworkFlapping)
    }
}

/// A fault of the path between two members, from the most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathFault {
    /// No packet returns.
    Down,
    /// Small packets return, and full-size ones do not.
    Mtu,
    /// The path has failed and returned repeatedly.
    Flapping,
    /// Many packets are lost.
    Lossy,
    /// A fault of a later release.
    #[serde(other)]
    Other,
}

impl PathFault {
    /// Returns the predicate of a sentence about the path.
    pub const fn predicate(self) -> &'static str {
        match self {
            Self::Down => "carries no packets",
            Self::Mtu => "drops full-size packets",
            Self::Flapping => "is flapping",
            Self::Lossy => "loses packets",
            Self::Other => "is faulty",
        }
    }
}

/// The network that a path belongs to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathLayer {
    /// The pod network, over VXLAN.
    Vxlan,
    /// The pod network, over WireGuard.
    WireGuard,
    /// The pod network, over plain routes.
    Routed,
    /// The network between the hosts.
    #[default]
    #[serde(other)]
    Host,
}

/// A faulty path, as one of its ends has measured it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FaultyPath {
    /// The fault.
    pub fault: PathFault,
    /// The network that was probed.
    #[serde(default)]
    pub layer: PathLayer,
}

impl FaultyPath {
    /// Creates a faulty path.
    pub const fn new(fault: PathFault, layer: PathLayer) -> Self {
        Self { fault, layer }
    }
}

/// One way in which a member finds itself unhealthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// The cause.
    pub cause: Cause,
    /// The error, if there is one. It is the member's own text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// True if the fault has ended, but too recently to trust the member again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
}

impl Finding {
    /// Creates the finding of a current fault, and shortens its detail to [`DETAIL_CHARS_MAX`].
    pub fn new(cause: Cause, detail: &str) -> Self {
        Self {
            cause,
            detail: detail.chars().take(DETAIL_CHARS_MAX).collect(),
            is_recovering: false,
        }
    }
}

/// A member's gossiped report of its own health. It is empty for a healthy member, and from older releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// The findings, at most one for each of the disk, the replica, the network and the runtime.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// Up to [`PATHS_MAX`] faulty paths to live members. They are shown, and condemn nobody.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub paths: BTreeMap<MemberId, FaultyPath>,
}

impl Report {
    /// Returns whether the report has no finding and no faulty path.
    pub fn is_empty(&self) -> bool {
        self.findings.is_empty() && self.paths.is_empty()
    }
}

#[cfg(test)]
mod tests;

//! A volume's lease on this node: the one that it holds, and those that it grants.

use std::path::PathBuf;

use engenho_peer_link::PublicKey;
use engenho_replication::{Grants, Lease, LeaseState, Peer, Record};

use super::Volume;
use super::device::tag_of;
use crate::leases::lease_time_ms;

const STOPPED: &str = "its pods were stopped, because this node reached neither the quorum nor the volume's other \
                       copies; they start again once it does, unless they were replaced";

pub(super) struct Leases {
    own: Lease,
    grants: Grants,
    pub status: LeaseStatus,
}

/// The lease's part of the volume's status.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct LeaseStatus {
    pub needs_renewal: bool,
    pub fenced: Option<u64>,
    has_stopped_pods: bool,
}

impl LeaseStatus {
    pub(crate) fn problem(self) -> Option<String> {
        self.has_stopped_pods.then(|| STOPPED.to_owned())
    }
}

impl Leases {
    /// `until_ms` is the end of an inherited device's lease.
    pub(crate) fn new(until_ms: u64) -> Self {
        Self {
            own: Lease::resume(until_ms),
            grants: Grants::new(lease_time_ms()),
            status: LeaseStatus::default(),
        }
    }

    /// Call it before the node's record is replaced.
    pub(crate) fn leave_record(&mut self, record: &Record, node: &str) {
        self.grants.leave_record(record, node, lease_time_ms());
    }
}

impl Volume {
    /// Returns the peers that this node must ask for the lease.
    pub(crate) fn grantors(&self) -> Vec<(String, Peer)> {
        let record = self.record();
        let peers =
            Lease::grantors(&record, &self.host.config.node).filter_map(|node| record.nodes.get_key_value(node));
        peers.map(|(node, peer)| (node.clone(), peer.clone())).collect()
    }

    /// Returns true if only a new record can make the lease matter: no copy must renew it, no fencing waits for its
    /// end, and any device is that of a lone copy, which renews its own.
    pub(crate) fn is_lease_calm(&self) -> bool {
        let record = self.record();
        let node = &self.host.config.node;
        let is_own = record.revision > 0 && (!record.guarded || record.is_attached_to(node));
        let has_grantor = Lease::grantors(&record, node).next().is_some();
        !has_grantor && record.fencing.is_none() && (is_own || self.primary.lock().device.is_none())
    }

    pub(crate) fn note_grant(&self, node: &str, asked_ms: u64) {
        self.leases.lock().own.note_grant(node, asked_ms);
    }

    pub(crate) fn renew_lease(&self, asked_ms: u64) {
        self.leases.lock().own.note_renewal(asked_ms.min(lease_time_ms()));
        self.review_lease();
    }

    /// Answers the request of the peer with this key.
    pub(crate) fn grant_lease(&self, key: &PublicKey) -> bool {
        // The record is read under the lock, so that no grant follows the confirmation of a later record's fencing.
        let mut leases = self.leases.lock();
        let record = self.record();
        let key = key.to_string();
        let holder = record.primary.as_ref();
        let holder = holder.filter(|node| record.nodes.get(*node).is_some_and(|peer| peer.key == key));
        holder.is_some_and(|holder| leases.grants.grant(&record, holder, lease_time_ms()))
    }

    /// Returns the end of the lease, if that is still to come.
    pub(super) fn lease_until_ms(&self) -> Option<u64> {
        self.review_lease();
        Some(self.leases.lock().own.until_ms()).filter(|until_ms| *until_ms > lease_time_ms())
    }

    /// Brings the lease up to date. Returns the device, if its pods must be stopped.
    pub(crate) fn review_lease(&self) -> Option<PathBuf> {
        // In this order, because a device is opened under its turn, and only if the record then allows it.
        let record = self.record();
        let is_opening = self.device_turn.is_locked();
        let driver = self.primary.lock();
        let mut leases = self.leases.lock();
        let node = &self.host.config.node;
        let now_ms = lease_time_ms();
        let state = leases.own.review(&record, node, now_ms);
        let device = driver.device.as_ref();
        let is_working = device.is_some_and(|device| !device.failed);
        if let Some(token) = driver.token.filter(|_| is_working) {
            // Without it, the next process stops the pods earlier.
            let tag = tag_of(token, leases.own.until_ms());
            let _ = self.host.frontend.set_tag(&self.name, &tag);
        }
        let is_attached = record.is_attached_to(node);
        let is_expired = state == LeaseState::Expired;
        let status = LeaseStatus {
            needs_renewal: is_attached && is_working && state != LeaseState::Fresh,
            fenced: leases
                .grants
                .confirm(&record, node, is_opening || device.is_some(), now_ms),
            has_stopped_pods: is_attached && is_expired && (device.is_some() || leases.status.has_stopped_pods),
        };
        self.publish(&mut leases.status, status);
        device.filter(|_| is_expired).map(|device| device.path.clone())
    }
}

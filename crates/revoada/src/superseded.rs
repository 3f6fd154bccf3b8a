//! Superseded blocks: the part of a chain that a restore or a recovery discarded, and the revocations in it.
//!
//! The new epoch continues from an earlier block, so everything that was revoked since is valid again. A member that
//! still has the discarded blocks keeps them until the new chain has the same revocations. If the restored machine has
//! none, any credential may have been revoked in them, so all are ended.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use revoada_core::chain::{AccessChange, Block, Event, Seal, Standing, verify_signature};
use revoada_core::join_secret;
use revoada_core::release::{ReleaseHistory, ReleaseRecord};
use revoada_core::rotation::{KeyKinds, Step};
use revoada_core::state::MeshState;
use revoada_core::{Class, ClusterId, Hash32, MemberId};
use serde::{Deserialize, Serialize};

use crate::exposure::ALL_KEYS;

/// Reason of the blocks that apply a revocation again.
pub(crate) const REASON: &str = "applied again after a restore or recovery";

/// Number of latest seals that are kept as proof. A seal covers all earlier blocks.
const SEALS_MAX: usize = 16;

/// A certificate's serial number has this many random bytes, followed by [`ISSUER_BYTES`] of the requesting member's id.
const RANDOM_BYTES: usize = 11;
const ISSUER_BYTES: usize = 9;

/// Returns the serial number whose revocation stands for every certificate that `member` requested. Its random part is
/// zero, which no certificate's is. It is used for keys that cannot be expelled, because they are fenced or unknown.
pub fn wildcard_serial(member: &MemberId) -> String {
    "00".repeat(RANDOM_BYTES) + &HEXLOWER.encode(&member.as_bytes()[..ISSUER_BYTES])
}

/// Returns the [`wildcard_serial`] that covers the certificate with this hexadecimal serial number.
pub fn wildcard_of(serial: &str) -> Option<String> {
    let issuer = serial.get(2 * RANDOM_BYTES..)?;
    (issuer.len() == 2 * ISSUER_BYTES).then(|| "00".repeat(RANDOM_BYTES) + issuer)
}

/// A revocation that the current chain lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Revocation {
    /// Revoke the certificate with this serial number.
    Certificate(String),
    /// Revoke a ticket that was revoked or used up.
    Ticket(Hash32),
    /// Expel the member.
    Expel(MemberId),
    /// Change the member's class to node.
    Node(MemberId),
    /// Rotate keys.
    Rotate {
        /// The keys to replace.
        keys: KeyKinds,
        /// Grace period in seconds; 0 if the old keys had already been dropped.
        grace_s: u32,
    },
}

impl Revocation {
    /// Returns the member that loses its access, if the revocation is about one.
    pub fn member(&self) -> Option<MemberId> {
        match self {
            Self::Expel(member) | Self::Node(member) => Some(*member),
            _ => None,
        }
    }

    /// Describes the revocation for an operator.
    pub fn describe(&self, state: &MeshState) -> String {
        let name = |id: &MemberId| state.member(id).map_or_else(|| id.short(), |found| found.name.clone());
        match self {
            Self::Certificate(serial) if wildcard_of(serial).as_ref() == Some(serial) => {
                format!("revoke the kubeconfigs of member {}", &serial[2 * RANDOM_BYTES..])
            }
            Self::Certificate(serial) => format!("revoke kubeconfig {serial}"),
            Self::Ticket(ticket) => format!("revoke ticket {}", ticket.short()),
            Self::Expel(member) => format!("expel {}", name(member)),
            Self::Node(member) => format!("change the class of {} to node", name(member)),
            Self::Rotate { keys, .. } => format!("rotate keys ({keys})"),
        }
    }
}

/// The blocks of an earlier epoch that the current chain does not have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Superseded {
    cluster: ClusterId,
    /// Consecutive blocks, from the first one in which the chains differ.
    blocks: Vec<Block>,
    /// The latest seals of `blocks`.
    seals: Vec<Seal>,
    /// Tickets of the common history that were no longer valid. No block records the use of a ticket.
    spent_tickets: Vec<Hash32>,
    /// Index of the first discarded block, if the blocks are lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_from: Option<u64>,
}

impl Superseded {
    /// Stands for the lost blocks that followed `restored`. It revokes every ticket, join secret and kubeconfig, and rotates
    /// all keys: nothing else ends a kubeconfig that was both issued and revoked in those blocks.
    pub fn lost(restored: &MeshState) -> Option<Self> {
        let chain = restored.chain()?;
        Some(Self {
            cluster: chain.cluster(),
            blocks: Vec::new(),
            seals: Vec::new(),
            spent_tickets: Vec::from_iter(restored.tickets(0).into_iter().map(|ticket| ticket.id)),
            lost_from: Some(chain.height() + 1),
        })
    }

    /// Returns whether this stands for [lost](Self::lost) blocks.
    pub fn is_lost(&self) -> bool {
        self.lost_from.is_some()
    }

    /// Returns the part of `old` that `new` lacks, or `None` if it revokes nothing. `old` is trusted.
    pub fn between(old: &MeshState, new: &MeshState) -> Option<Self> {
        let cluster = new.chain()?.cluster();
        old.chain().filter(|chain| chain.cluster() == cluster)?;
        let pairs = old.blocks().iter().zip(new.blocks());
        let (common, blocks) = old.blocks().split_at(pairs.take_while(|(old, new)| old == new).count());
        let valid = |state: &MeshState| BTreeSet::from_iter(state.tickets(0).into_iter().map(|ticket| ticket.id));
        let (was_valid, is_valid) = (valid(old), valid(new));
        let issued = changes(common).filter_map(|change| match change {
            AccessChange::TicketIssued { ticket, .. } => Some(*ticket),
            _ => None,
        });
        let seals = old.seals().range(common.len() as u64 + 1..).rev().take(SEALS_MAX);
        let superseded = Self {
            cluster,
            blocks: blocks.to_vec(),
            seals: seals.map(|(_, seal)| seal.clone()).collect(),
            spent_tickets: Vec::from_iter(issued.filter(|id| is_valid.contains(id) && !was_valid.contains(id))),
            lost_from: None,
        };
        (!superseded.outstanding(new, 0).is_empty() || superseded.release_keys(new).is_some()).then_some(superseded)
    }

    /// Returns the part of an untrusted member's blocks that is proven: they branch off the `current` chain, and one of
    /// its control members has signed their seal. A quorum alone is no proof, because forged blocks can admit signers.
    pub fn verified(mut self, current: &MeshState) -> Option<Self> {
        let cluster = current.chain()?.cluster();
        let first = self.blocks.first()?;
        let position = usize::try_from(first.index.checked_sub(1)?).ok()?;
        let mut prev = match position.checked_sub(1) {
            Some(before) => current.blocks().get(before)?.hash(),
            None => Hash32(cluster.0),
        };
        if self.cluster != cluster || self.seals.len() > SEALS_MAX || current.blocks().get(position) == Some(first) {
            return None;
        }
        let is_signed = |seal: &Seal| {
            let signatures = seal.signatures.iter().take(revoada_core::chain::SEAL_SIGNATURES_MAX);
            signatures
                .filter(|signature| current.class(&signature.member) == Some(Class::Control))
                .any(|signature| verify_signature(signature, cluster, seal.index, seal.hash).is_ok())
        };
        self.seals.retain(is_signed);
        let mut proven = 0;
        for (offset, block) in self.blocks.iter().enumerate() {
            if block.prev != prev {
                break;
            }
            prev = block.hash();
            if self
                .seals
                .iter()
                .any(|seal| (seal.index, seal.hash) == (block.index, prev))
            {
                proven = offset + 1;
            }
        }
        self.blocks.truncate(proven);
        self.seals.clear();
        self.spent_tickets.clear();
        self.lost_from = None;
        (proven > 0).then_some(self)
    }

    /// Returns true if `state` is still on the branch of these blocks.
    pub fn is_part_of(&self, state: &MeshState) -> bool {
        self.blocks.last().is_some_and(|last| state.blocks().contains(last))
    }

    /// Returns the format level that the blocks had raised the cluster to, if they did. Lost blocks count as having
    /// raised it, because their revocations cannot wait for members that may be gone.
    pub fn level(&self) -> Option<u32> {
        if self.is_lost() {
            return Some(revoada_core::format::RECEIPTS);
        }
        self.blocks.iter().rev().find_map(|block| match block.event {
            Event::Level { level } => Some(level),
            _ => None,
        })
    }

    /// Returns the revocations that `current` lacks at `now_ms`, in the order in which to apply them. A rotation comes
    /// last, so that no member that loses its access receives the new keys.
    pub fn outstanding(&self, current: &MeshState, now_ms: u64) -> Vec<Revocation> {
        if current.chain().is_none_or(|chain| chain.cluster() != self.cluster) {
            return Vec::new();
        }
        let (mut serials, mut tickets) = (BTreeSet::new(), BTreeSet::from_iter(self.spent_tickets.iter().copied()));
        let (mut expelled, mut nodes) = (BTreeSet::new(), BTreeSet::new());
        for block in &self.blocks {
            match &block.event {
                Event::Expel { member } => _ = expelled.insert(*member),
                Event::Access { change, .. } => match change {
                    AccessChange::CertificateRevoked { serial } => _ = serials.insert(serial.clone()),
                    AccessChange::TicketRevoked { ticket } => _ = tickets.insert(*ticket),
                    AccessChange::Class { member, class } if *class == Class::Node => _ = nodes.insert(*member),
                    AccessChange::Class { member, .. } => _ = nodes.remove(member),
                    _ => {}
                },
                _ => {}
            }
        }
        let fork = self.lost_from.or(self.blocks.first().map(|block| block.index));
        let fork = fork.unwrap_or(u64::MAX);
        let (common, since_fork) = current
            .blocks()
            .split_at(current.blocks().partition_point(|block| block.index < fork));
        if self.is_lost() {
            let of_current_ca = common.get(current.rotations().ca_since as usize..).unwrap_or_default();
            serials.extend(changes(of_current_ca).filter_map(|change| match change {
                AccessChange::CertificateIssued { serial, expires_ms, .. } if *expires_ms > now_ms => {
                    Some(serial.clone())
                }
                _ => None,
            }));
        }
        // An operator's later choice of class stands.
        let reclassed = BTreeSet::from_iter(changes(since_fork).filter_map(|change| match change {
            AccessChange::Class { member, .. } => Some(*member),
            _ => None,
        }));
        let distrusted = &expelled | &nodes;
        let (mut members, mut absent) = (Vec::new(), BTreeSet::new());
        for member in &distrusted {
            match (current.standing(member), expelled.contains(member)) {
                (Standing::Expelled, _) => {}
                (Standing::Admitted(_) | Standing::Left, true) => members.push(Revocation::Expel(*member)),
                (Standing::Admitted(_), false) => {
                    let is_due = current.class(member) == Some(Class::Control) && !reclassed.contains(member);
                    members.extend(is_due.then_some(Revocation::Node(*member)));
                }
                _ => _ = absent.insert(*member),
            }
        }
        serials.extend(absent.iter().map(wildcard_serial));
        let revoked = current.revoked_certificates();
        serials.retain(|serial| !revoked.contains(serial.as_str()));
        let valid = current.tickets(now_ms).into_iter();
        let valid = valid.filter(|ticket| {
            tickets.contains(&ticket.id) || ticket.issuer.is_some_and(|issuer| absent.contains(&issuer))
        });
        // Only a rotation that began after these members lost their access counts.
        let is_removal = |block: &Block| match &block.event {
            Event::Expel { member }
            | Event::Access {
                change: AccessChange::Class { member, .. },
                ..
            } => distrusted.contains(member),
            _ => false,
        };
        let rotation = self.rotation(&since_fork[since_fork.iter().rposition(is_removal).unwrap_or(0)..]);
        let credentials = serials.into_iter().map(Revocation::Certificate);
        let tickets = BTreeSet::from_iter(valid.map(|ticket| ticket.id).chain(self.forgotten_secrets(current)));
        let credentials = credentials.chain(tickets.into_iter().map(Revocation::Ticket));
        credentials.chain(members).chain(rotation).collect()
    }

    /// Returns the join secrets that these blocks both add and revoke, and that could be added to `current` again.
    fn forgotten_secrets(&self, current: &MeshState) -> Vec<Hash32> {
        let added = changes(&self.blocks).filter_map(|change| match change {
            AccessChange::TicketIssued { ticket, expires_ms, .. } if *expires_ms == join_secret::EXPIRES_MS => {
                Some(*ticket)
            }
            _ => None,
        });
        Vec::from_iter(added.filter(|id| revokes(&self.blocks, *id) && !revokes(current.blocks(), *id)))
    }

    /// Returns the change of release keys that `current` lacks. Removed keys are removed again, unless an operator has added
    /// them since. Added keys return only to a cluster that would have none, because these blocks may end before a removal.
    pub(crate) fn release_keys(&self, current: &MeshState) -> Option<ReleaseRecord> {
        current.chain().filter(|chain| chain.cluster() == self.cluster)?;
        let key_change = |block: &Block| match ReleaseRecord::of(&block.event)? {
            ReleaseRecord::Keys { added, removed } => Some((added, removed)),
            _ => None,
        };
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for (more, fewer) in self.blocks.iter().filter_map(key_change) {
            added.retain(|key| !fewer.contains(key));
            removed.retain(|key| !more.contains(key));
            added.extend(more);
            removed.extend(fewer);
        }
        let fork = self.blocks.first()?.index;
        let by_operator = |block: &&Block| block.index >= fork && block.reason != REASON;
        for (more, _) in current.blocks().iter().filter(by_operator).filter_map(key_change) {
            removed.retain(|key| !more.contains(key));
            added.clear();
        }
        let history = ReleaseHistory::of(current.blocks());
        removed.retain(|key| history.keys().contains(key));
        if !history.keys_after(&[], &removed).is_empty() {
            added.clear();
        }
        (!added.is_empty() || !removed.is_empty()).then_some(ReleaseRecord::Keys { added, removed })
    }

    /// Returns the rotation of the keys that these blocks replace and the `later` ones do not.
    fn rotation(&self, later: &[Block]) -> Option<Revocation> {
        let lost = self
            .lost_from
            .map_or_else(|| requested_keys(&self.blocks), |_| ALL_KEYS);
        let done = requested_keys(later);
        let keys = KeyKinds {
            ca: lost.ca && !done.ca,
            service_account: lost.service_account && !done.service_account,
            encryption: lost.encryption && !done.encryption,
        };
        let mut graces = Vec::from_iter(self.lost_from.map(|_| 0));
        for change in changes(&self.blocks) {
            match (change, graces.last_mut()) {
                (
                    AccessChange::KeyRotation {
                        step: Step::Request { grace_s, .. },
                    },
                    _,
                ) => graces.push(*grace_s),
                (
                    AccessChange::KeyRotation {
                        step: Step::Finish | Step::Drop(_),
                    },
                    Some(grace_s),
                ) => *grace_s = 0,
                _ => {}
            }
        }
        let grace_s = graces.into_iter().min()?;
        (keys != KeyKinds::default()).then_some(Revocation::Rotate { keys, grace_s })
    }
}

fn changes(blocks: &[Block]) -> impl Iterator<Item = &AccessChange> {
    blocks.iter().filter_map(|block| match &block.event {
        Event::Access { change, .. } => Some(change),
        _ => None,
    })
}

/// Returns whether one of the blocks revokes the ticket or join secret with this id.
pub(crate) fn revokes(blocks: &[Block], id: Hash32) -> bool {
    changes(blocks).any(|change| matches!(change, AccessChange::TicketRevoked { ticket } if *ticket == id))
}

fn requested_keys(blocks: &[Block]) -> KeyKinds {
    changes(blocks).fold(KeyKinds::default(), |all, change| match change {
        AccessChange::KeyRotation {
            step: Step::Request { keys, .. },
        } => KeyKinds {
            ca: all.ca || keys.ca,
            service_account: all.service_account || keys.service_account,
            encryption: all.encryption || keys.encryption,
        },
        _ => all,
    })
}

#[cfg(test)]
pub(crate) mod tests;

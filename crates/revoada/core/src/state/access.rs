//! Classes, holds, tickets and certificates in the mesh state. Issuers and revocations are derived from the blocks.

use std::collections::{BTreeMap, BTreeSet};

use super::{CommandContext, MeshOutcome, MeshRefusal, MeshState};
use crate::chain::{AccessChange, Event};
use crate::class::Class;
use crate::format;
use crate::id::{Hash32, MemberId};
use crate::join_secret;
use crate::rotation::Rotations;

/// A ticket that still admits members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidTicket {
    /// Hash of the ticket's secret.
    pub id: Hash32,
    /// Class of the members that the ticket admits.
    pub class: Class,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Number of members that the ticket can still admit.
    pub uses_left: u32,
    /// The issuing member. Unknown for a ticket issued below format level 3. A join secret has none.
    pub issuer: Option<MemberId>,
}

impl MeshState {
    /// Returns the class of an admitted member.
    pub fn class(&self, member: &MemberId) -> Option<Class> {
        self.chain.as_ref()?.class(member)
    }

    /// Returns whether other members trust this one to lead, recover the cluster, serve the membership view and relay
    /// gossip. True for a control member, and for a witness below level 3, whose log may have unsigned entries.
    pub fn is_trusted(&self, member: &MemberId) -> bool {
        match self.class(member) {
            Some(Class::Control) => true,
            Some(Class::Witness) => !format::records_access(self.level()),
            Some(Class::Node) | None => false,
        }
    }

    /// Returns every access change, oldest first, with the member that requested it.
    pub fn access_changes(&self) -> impl Iterator<Item = (&AccessChange, MemberId)> {
        self.blocks.iter().filter_map(|block| match &block.event {
            Event::Access { change, by } => Some((change, *by)),
            _ => None,
        })
    }

    /// Returns the tickets that are valid at `at_ms`.
    pub fn tickets(&self, at_ms: u64) -> Vec<ValidTicket> {
        let issuers = self.ticket_issuers();
        let with_issuer = |ticket: ValidTicket| ValidTicket {
            issuer: issuers.get(&ticket.id).copied(),
            ..ticket
        };
        self.tickets.list(at_ms).map(with_issuer).collect()
    }

    /// Returns the serial numbers of individually revoked certificates.
    pub fn revoked_certificates(&self) -> BTreeSet<&str> {
        let revoked = self.access_changes().filter_map(|(change, _)| match change {
            AccessChange::CertificateRevoked { serial } => Some(serial.as_str()),
            _ => None,
        });
        revoked.collect()
    }

    /// Returns the state of key rotations.
    pub fn rotations(&self) -> Rotations {
        Rotations::of(self.blocks.iter())
    }

    /// Returns the endorsement of the join secret with this id, also after its revocation.
    pub fn join_secret(&self, id: &Hash32) -> Option<Hash32> {
        self.blocks.iter().find_map(|block| match &block.event {
            Event::Access {
                change: change @ AccessChange::TicketIssued { ticket, .. },
                ..
            } if ticket == id && self.adds_join_secret(change) => {
                Some(join_secret::endorsement_in(&block.reason).unwrap_or_default())
            }
            _ => None,
        })
    }

    /// Returns whether the join secret with this id admits members.
    pub fn is_valid_join_secret(&self, id: &Hash32) -> bool {
        self.tickets.check(0, id).is_ok() && self.join_secret(id).is_some()
    }

    fn adds_join_secret(&self, change: &AccessChange) -> bool {
        matches!(change, AccessChange::TicketIssued { expires_ms, .. } if *expires_ms == join_secret::EXPIRES_MS)
            && self.level() >= join_secret::LEVEL
    }

    fn ticket_issuers(&self) -> BTreeMap<Hash32, MemberId> {
        let issued = self.access_changes().filter_map(|(change, by)| match change {
            // A join secret does not end with the member that recorded it, whose replacement needs it.
            _ if self.adds_join_secret(change) => None,
            AccessChange::TicketIssued { ticket, .. } => Some((*ticket, by)),
            _ => None,
        });
        issued.collect()
    }

    /// Revokes the tickets that the chain records for this issuer.
    pub(super) fn end_tickets_of(&mut self, member: MemberId) {
        for (ticket, _) in self.ticket_issuers().into_iter().filter(|(_, by)| *by == member) {
            self.tickets.remove(&ticket);
        }
    }

    pub(super) fn change_access(
        &mut self,
        stamp: CommandContext,
        change: &AccessChange,
        reason: &str,
    ) -> Result<MeshOutcome, MeshRefusal> {
        let Some(chain) = self.chain.as_ref().filter(|_| self.level() >= change.level()) else {
            let message = "the cluster's format level is too low for this: run `engenho upgrade finalize`".to_owned();
            return Err(MeshRefusal::Chain { message });
        };
        let event = Event::Access {
            change: change.clone(),
            by: stamp.by,
        };
        if let AccessChange::Class { member, class } = *change {
            if chain.class(&member) == Some(class) {
                return Ok(MeshOutcome::Recorded);
            }
            if chain.class(&member) == Some(Class::Control) {
                self.check_without_replica(member)?;
            }
        }
        if let AccessChange::Hold { member, .. } = change
            && !self.standing(member).is_admitted()
        {
            return Err(MeshRefusal::of_standing(*member, &self.standing(member)));
        }
        chain.check_event(&event)?;
        match *change {
            AccessChange::Class { member, .. } => {
                self.holds.remove(&member);
                self.end_tickets_of(member);
            }
            AccessChange::TicketIssued { ticket, .. } if self.is_valid_join_secret(&ticket) => {
                return Ok(MeshOutcome::Recorded);
            }
            AccessChange::TicketIssued { ticket, .. } if self.join_secret(&ticket).is_some() => {
                let message = "this join secret was revoked for good: run `engenho join-secret generate`".to_owned();
                return Err(MeshRefusal::Chain { message });
            }
            AccessChange::TicketIssued {
                ticket,
                class,
                expires_ms,
                uses,
            } => {
                self.tickets.issue(stamp.at_ms, ticket, expires_ms, uses, class)?;
            }
            AccessChange::Hold { member, hold } => {
                let before = self.hold(&member);
                self.set_hold(member, hold)?;
                if self.hold(&member) == before {
                    return Ok(MeshOutcome::Recorded);
                }
            }
            AccessChange::TicketRevoked { ticket } => self.tickets.remove(&ticket),
            AccessChange::KeyRotation { step } if !self.rotations().apply(step, 0, stamp.at_ms) => {
                let message = "that is not the next step of a key rotation: see `engenho keys status`".to_owned();
                return Err(MeshRefusal::Chain { message });
            }
            AccessChange::CertificateIssued { .. }
            | AccessChange::CertificateRevoked { .. }
            | AccessChange::KeyRotation { .. }
            | AccessChange::Receipts { .. }
            | AccessChange::Command { .. } => {}
        }
        self.append(stamp, event, reason)?;
        Ok(MeshOutcome::Recorded)
    }
}

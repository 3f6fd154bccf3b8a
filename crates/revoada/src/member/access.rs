//! Proposals that change who has access: tickets, classes and certificates.

use revoada_core::chain::AccessChange;
use revoada_core::command::MeshCommand;
use revoada_core::ticket::{Ticket, new_secret};
use revoada_core::{Class, format};

use super::{AdminError, Member};

impl Member {
    /// Returns this member's class; `None` once it is not admitted.
    pub fn class(&self) -> Option<Class> {
        self.known().chain().class(&self.id())
    }

    /// Fails on a node or a witness, with a message for the operator.
    pub fn require_control(&self) -> Result<(), AdminError> {
        self.shared.require_control()
    }

    /// Returns whether the cluster's format level has blocks for changes of access.
    pub fn records_access(&self) -> bool {
        self.known().state().level() >= format::CLASSES
    }

    /// Appends a change of access to the chain. Raises the format level first if that is needed.
    pub async fn change_access(&self, change: AccessChange, reason: &str) -> Result<(), AdminError> {
        self.require_control()?;
        if !self.records_access() {
            self.raise_level().await?;
        }
        let (reason, height) = (reason.to_owned(), self.known().chain().height());
        self.shared
            .admin(MeshCommand::Access {
                change: change.clone(),
                reason,
            })
            .await?;
        self.await_known(|known| {
            let is_it = |block: &revoada_core::chain::Block| {
                matches!(&block.event, revoada_core::chain::Event::Access { change: recorded, .. } if *recorded == change)
            };
            known.state().blocks().iter().skip(height as usize).any(is_it)
        })
        .await;
        Ok(())
    }

    /// Makes a ticket that admits `uses` control members or witnesses until `expires_ms` (milliseconds since the Unix epoch).
    pub async fn issue_ticket(&self, expires_ms: u64, uses: u32, witness: bool) -> Result<Ticket, AdminError> {
        self.issue_ticket_for(Class::of_flag(witness), expires_ms, uses, "")
            .await
    }

    /// The same for any class. `reason` goes into the ticket's block, at a format level that has one.
    pub async fn issue_ticket_for(
        &self,
        class: Class,
        expires_ms: u64,
        uses: u32,
        reason: &str,
    ) -> Result<Ticket, AdminError> {
        let witness = class == Class::Witness;
        let ticket = Ticket {
            cluster: self.shared.cluster,
            issuer: self.shared.me,
            addresses: self.ticket_addresses(),
            secret: new_secret(&self.shared.me, &*self.shared.options.entropy),
            expires_ms,
            witness,
        };
        ticket
            .validate()
            .map_err(|error| AdminError::Refused(error.to_string()))?;
        let secret_hash = ticket.secret_hash();
        if class == Class::Node || self.records_access() {
            self.change_access(
                AccessChange::TicketIssued {
                    ticket: secret_hash,
                    class,
                    expires_ms,
                    uses,
                },
                reason,
            )
            .await?;
        } else {
            self.shared
                .admin(MeshCommand::IssueTicket {
                    secret_hash,
                    expires_ms,
                    uses,
                    witness,
                })
                .await?;
        }
        Ok(ticket)
    }

    /// This member's addresses first, then one of each other live control member, so that a ticket outlives its issuer.
    fn ticket_addresses(&self) -> Vec<String> {
        let everyone = self.shared.gossip.everyone().borrow().clone();
        let known = self.known();
        let others = everyone
            .iter()
            .filter(|(id, heard)| **id != self.shared.me && heard.liveness.is_alive())
            .filter(|(id, _)| known.chain().class(id) == Some(Class::Control))
            .filter_map(|(_, heard)| heard.announcement.addresses.first());
        let mine = self.shared.addresses();
        let mut addresses: Vec<String> = Vec::new();
        for address in mine.iter().take(8).chain(others) {
            let address = address.to_string();
            if !addresses.contains(&address) && addresses.len() < revoada_core::ticket::TICKET_ADDRESSES_MAX {
                addresses.push(address);
            }
        }
        addresses
    }

    /// Makes every ticket worthless.
    pub async fn revoke_tickets(&self) -> Result<(), AdminError> {
        self.shared.admin(MeshCommand::RevokeTickets).await.map(|_| ())
    }
}

//! A member's own scheduling during an upgrade, while the leader runs 0.4.0 and gives no orders.

use anyhow::Result;

use super::Service;
use super::duty::{Peer, scheduled_node, upkeep};
use super::volumes::{Storage, holders};
use crate::orders::Chore;
use crate::{ClaimName, Schedule, now_ms};

impl Service {
    /// Does everything that is due. `checked_ms` is the end of the latest check.
    pub(super) async fn stand_in(&self, schedule: &Schedule, checked_ms: &mut u64) {
        let Ok(peers) = self.peers().await else { return };
        let own = peers.iter().find(|peer| peer.name == self.node.name);
        if let Some(chore) = own.and_then(|own| upkeep(own, &peers, *checked_ms, now_ms())) {
            self.do_chore(schedule, &chore).await;
            *checked_ms = now_ms();
        }
        for (volume, entry) in self.with_state(|state| state.volumes.clone()) {
            if let Ok(claim) = entry.record.claim.parse()
                && entry.is_due(schedule, now_ms())
                && self.node.host.has_old_leader()
                && let Ok(true) = Box::pin(self.is_in_charge(&claim, &volume, &peers)).await
            {
                self.do_chore(
                    schedule,
                    &Chore::Backup {
                        claim,
                        volume,
                        round: 0,
                    },
                )
                .await;
            }
        }
    }

    async fn is_in_charge(&self, claim: &ClaimName, volume: &str, peers: &[Peer]) -> Result<bool> {
        let Some((held, bound)) = self.find(claim).await?.filter(|(held, _)| held.volume == volume) else {
            return Ok(false);
        };
        let holders = match &held.storage {
            Storage::Directory(_) => vec![self.node.name.as_str()],
            Storage::Replica(volume) => holders(volume),
        };
        let is_first = scheduled_node(&claim.to_string(), &holders, peers).is_some_and(|it| it.name == self.node.name);
        let seen = self.claim_opts_out(claim).await;
        Ok(self.with_state(|state| {
            let entry = state.entry(&self.node.name, volume, &claim.to_string(), now_ms());
            let opts_out = *entry
                .opts_out
                .insert(seen.or(entry.opts_out).unwrap_or(entry.record.excluded));
            entry.set_excluded(opts_out || bound.opts_out || !is_first);
            !entry.record.excluded
        }))
    }
}

//! Keeps the rules of Services as the cluster says.

use std::sync::Arc;

use engenho_nft::{Error, Protocol, Version};
use engenho_sync::run_blocking;
use tokio::sync::mpsc::Receiver;
use tokio_util::sync::CancellationToken;

use super::health::HealthPorts;
use super::state::{Change, Services};
use crate::figures::Shared;
use crate::healthz::ProxyHealth;
use crate::keeper::Keeper;
use crate::turns::{Turn, Turns};

/// What is known of Services, and the table with their rules.
pub struct Worker {
    pub services: Services,
    pub keeper: Keeper,
    pub figures: Arc<Shared>,
}

/// Runs until `stop`. Rules stay.
pub async fn run(
    mut worker: Worker,
    mut changes: Receiver<Change>,
    mut ports: HealthPorts,
    health: ProxyHealth,
    stop: CancellationToken,
) {
    let mut turns = Turns::new(worker.keeper.check_in());
    while let Some(turn) = turns.next(&mut changes, &stop).await {
        let checked = matches!(turn, Turn::Check);
        health.sync_started();
        let work = move || {
            let done = worker.work(turn);
            (worker, done)
        };
        let Some((back, done)) = run_blocking(work).await else {
            return;
        };
        worker = back;
        health.sync_finished(done, worker.services.is_node_eligible());
        if worker.services.is_complete() {
            ports.open(worker.services.health(), done);
        }
        turns.check_in(worker.keeper.check_in(), checked);
    }
}

impl Worker {
    /// Says whether all rules are in force. Blocks for the kernel's work.
    fn work(&mut self, turn: Turn<Change>) -> bool {
        let check = matches!(turn, Turn::Check);
        if let Turn::Changes(changes) = turn {
            changes.into_iter().for_each(|change| self.services.apply(change));
        }
        if !self.services.is_complete() {
            return false;
        }
        self.services.claim(&mut self.keeper.ledger);
        let done = self.keeper.keep(check);
        if done {
            match self.forget_flows() {
                Ok(0) => {}
                Ok(count) => self.figures.change(|figures| figures.forgotten_flows += count),
                // They end by themselves, within minutes.
                Err(error) => tracing::warn!(%error, "UDP flows may go on to endpoints that are gone"),
            }
        }
        let (table, services) = (self.keeper.figures, self.services.len());
        self.figures.change(|figures| {
            figures.service_table = table;
            figures.services = services;
        });
        done
    }

    /// Lets clients that go on sending UDP find endpoints that there are. Says how many flows had to be forgotten.
    fn forget_flows(&mut self) -> Result<u64, Error> {
        let moved = self.services.take_moved();
        let mut count = 0;
        for version in Version::ALL {
            if !moved.keys().any(|front| front.version() == version) {
                continue;
            }
            let mut flows = self.keeper.netlink.flows(version, Protocol::Udp)?;
            flows.retain(|flow| self.services.is_stale(&moved, flow));
            self.keeper.netlink.forget(&flows)?;
            count += flows.len() as u64;
        }
        Ok(count)
    }
}

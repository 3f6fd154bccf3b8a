//! Service sync loop: applies changes to nftables, deletes stale conntrack entries, and updates health checks.

use std::sync::Arc;
use std::time::Instant;

use foundation::sync::run_blocking;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio_util::sync::CancellationToken;

use super::cleanup::Cleanup;
use super::health::HealthPorts;
use super::state::{Change, Services};
use crate::events::{self, Warning};
use crate::healthz::ProxyHealth;
use crate::stats::SharedStats;
use crate::syncer::TableSyncer;
use crate::ticker::{ResyncTicker, Wakeup};

/// The Service cache and the syncer of its table.
pub(crate) struct Worker {
    pub services: Services,
    pub syncer: TableSyncer,
    pub cleanup: Cleanup,
    pub stats: Arc<SharedStats>,
    pub warnings: Sender<Warning>,
}

/// Runs until `stop`. The rules stay in the kernel.
pub(crate) async fn run(
    mut worker: Worker,
    mut ticker: ResyncTicker,
    mut changes: Receiver<Change>,
    mut ports: HealthPorts,
    health: ProxyHealth,
    stop: CancellationToken,
) {
    while let Some(wakeup) = ticker.next(&mut changes, &stop).await {
        health.sync_started();
        let work = move || {
            let done = worker.work(wakeup);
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
        ticker.check_in(worker.syncer.check_in());
        // A cleanup waits for the rules, and so for the retry of a failed sync.
        ticker.check_in(worker.cleanup.due_in(Instant::now()).filter(|_| done));
        ticker.check_in(ports.retry_in(worker.services.health()));
    }
}

impl Worker {
    /// Handles one wakeup. Returns whether all rules are in force. Blocking.
    fn work(&mut self, wakeup: Wakeup<Change>) -> bool {
        let check = matches!(wakeup, Wakeup::Resync);
        match wakeup {
            Wakeup::Changes(changes) => changes.into_iter().for_each(|change| self.services.apply(change)),
            Wakeup::Drift => self.syncer.suspect_drift(),
            Wakeup::Resync => {}
        }
        if !self.services.is_complete() {
            return false;
        }
        self.services.claim(&mut self.syncer.desired);
        let done = self.syncer.reconcile(check);
        events::report(&self.warnings, self.services.take_warnings());
        let forgotten = match done {
            true => self.cleanup.run(&mut self.services, &mut self.syncer),
            false => 0,
        };
        let (table, services) = (self.syncer.stats, self.services.len());
        self.stats.change(|stats| {
            stats.service_table = table;
            stats.services = services;
            stats.forgotten_flows += forgotten;
        });
        done
    }
}

//! Service sync loop: applies changes to nftables, deletes stale conntrack entries, and updates health checks.

use std::sync::Arc;

use engenho_nft::reserved::Destination;
use engenho_nft::{Error, Protocol, Version};
use foundation::sync::run_blocking;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio_util::sync::CancellationToken;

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
        if done {
            if let Err(error) = self.delete_early_connections() {
                tracing::warn!(%error, "failed to delete conntrack entries of connections to new Services");
            }
            if let Err(error) = self.delete_unanswered_connections() {
                tracing::warn!(%error, "failed to delete conntrack entries of connections to avoided or removed endpoints");
            }
            match self.delete_stale_flows() {
                Ok(0) => {}
                Ok(count) => self.stats.change(|stats| stats.forgotten_flows += count),
                // The entries expire within minutes.
                Err(error) => {
                    tracing::warn!(%error, "failed to delete UDP conntrack entries of removed endpoints")
                }
            }
        }
        let (table, services) = (self.syncer.stats, self.services.len());
        self.stats.change(|stats| {
            stats.service_table = table;
            stats.services = services;
        });
        done
    }

    /// Deletes the conntrack entries of connections that were opened before their Service had rules. NAT sees only a
    /// flow's first packet, so every retransmitted SYN would miss the Service too.
    fn delete_early_connections(&mut self) -> Result<(), Error> {
        let syncer = &mut self.syncer;
        for version in Version::ALL {
            let map = format!("services-{version}");
            if !syncer.grown.contains(map.as_str()) {
                continue;
            }
            for protocol in [Protocol::Tcp, Protocol::Sctp] {
                let mut flows = syncer.netlink.unreplied_flows(version, protocol)?;
                flows.retain(|flow| {
                    let to = flow.original.destination;
                    flow.reply.source == to && syncer.desired.has_element(&map, Destination::new(protocol, to).key())
                });
                syncer.netlink.delete_flows(&flows)?;
            }
        }
        syncer.grown.clear();
        Ok(())
    }

    /// Deletes the conntrack entries of unanswered connections to avoided and removed endpoints, so that a retransmitted
    /// SYN picks another endpoint.
    fn delete_unanswered_connections(&mut self) -> Result<(), Error> {
        let avoided = self.services.take_avoided();
        let withdrawn = self.services.take_withdrawn();
        let is_left = |ip| withdrawn.contains(&ip) || avoided.as_ref().is_some_and(|avoided| avoided.rank(ip) > 0);
        for version in Version::ALL {
            if avoided.is_none() && !withdrawn.iter().any(|ip| Version::of(*ip) == version) {
                continue;
            }
            for protocol in [Protocol::Tcp, Protocol::Sctp] {
                let mut flows = self.syncer.netlink.unreplied_flows(version, protocol)?;
                flows.retain(|flow| {
                    let endpoint = flow.reply.source;
                    endpoint != flow.original.destination && is_left(endpoint.ip())
                });
                self.syncer.netlink.delete_flows(&flows)?;
            }
        }
        Ok(())
    }

    /// Deletes stale UDP conntrack entries, so that active clients reach current endpoints. Returns the number deleted.
    fn delete_stale_flows(&mut self) -> Result<u64, Error> {
        let moved = self.services.take_moved();
        let mut count = 0;
        for version in Version::ALL {
            if !moved.keys().any(|frontend| frontend.version() == version) {
                continue;
            }
            let mut flows = self.syncer.netlink.flows(version, Protocol::Udp)?;
            flows.retain(|flow| self.services.is_stale(&moved, flow));
            self.syncer.netlink.delete_flows(&flows)?;
            count += flows.len() as u64;
        }
        Ok(count)
    }
}

//! Deletion of the conntrack entries that a change of the Service rules has made wrong. NAT sees only a flow's first
//! packet, so such a flow would never reach the new rules.
//!
//! A dump walks the kernel's whole hash table, which takes longer than a sync. So a change needs at most one for each
//! IP family and protocol in use, and a burst of changes shares them.

use std::time::{Duration, Instant};

use engenho_nft::reserved::Destination;
use engenho_nft::{Error, Flow, Protocol, Version};

use super::state::Services;
use crate::syncer::TableSyncer;

/// Minimum interval between cleanups. It is well below the second after which a client retransmits a SYN.
const PAUSE: Duration = Duration::from_millis(100);
/// The same if frontends were only added. Few clients know an address long before its rule exists, so this still precedes
/// their first retransmission.
const NEW_FRONTEND_PAUSE: Duration = Duration::from_millis(500);

/// The schedule of cleanups. The first after a quiet time runs at once.
#[derive(Debug, Default)]
pub(crate) struct Cleanup {
    last: Option<Instant>,
    deferred_until: Option<Instant>,
}

impl Cleanup {
    /// Deletes the wrong entries, unless that must wait. Returns the number of UDP flows among them. Blocking.
    pub(crate) fn run(&mut self, services: &mut Services, syncer: &mut TableSyncer) -> u64 {
        let has_grown = Version::ALL.iter().any(|version| has_new_frontend(syncer, *version));
        let pause = match services.has_stale_flows() {
            true => Some(PAUSE),
            false => has_grown.then_some(NEW_FRONTEND_PAUSE),
        };
        if !self.is_due(pause, Instant::now()) {
            return 0;
        }
        match delete_unanswered_connections(services, syncer) {
            Ok(()) => syncer.grown.clear(),
            // The next sync tries the new frontends again.
            Err(error) => tracing::warn!(%error, "failed to delete conntrack entries of unanswered connections"),
        }
        // The entries expire within minutes.
        delete_stale_flows(services, syncer)
            .inspect_err(|error| tracing::warn!(%error, "failed to delete UDP conntrack entries of removed endpoints"))
            .unwrap_or_default()
    }

    /// `pause` is the time that must have passed since the last cleanup, or `None` if none is needed.
    fn is_due(&mut self, pause: Option<Duration>, now: Instant) -> bool {
        let earliest = self.last.zip(pause).map(|(last, pause)| last + pause);
        self.deferred_until = earliest.filter(|earliest| now < *earliest);
        let is_due = pause.is_some() && self.deferred_until.is_none();
        if is_due {
            self.last = Some(now);
        }
        is_due
    }

    /// Returns the delay until a deferred cleanup is due.
    pub(crate) fn due_in(&self, now: Instant) -> Option<Duration> {
        Some(self.deferred_until?.saturating_duration_since(now))
    }
}

/// Returns the maps that hold the frontends with and without endpoints.
fn frontend_maps(version: Version) -> [String; 2] {
    ["services", "closed"].map(|map| format!("{map}-{version}"))
}

/// Returns whether a frontend has got its first rule. One that only gets its first endpoint does not count: a refused
/// or dropped SYN leaves no conntrack entry.
fn has_new_frontend(syncer: &TableSyncer, version: Version) -> bool {
    let maps = frontend_maps(version);
    maps.iter().any(|map| syncer.grown.contains(map.as_str()))
}

/// Deletes the entries of connections that were opened before their Service had rules, or that wait for an avoided or
/// removed endpoint. Their next SYN then picks an endpoint.
fn delete_unanswered_connections(services: &mut Services, syncer: &mut TableSyncer) -> Result<(), Error> {
    let avoided = services.take_avoided();
    let withdrawn = services.take_withdrawn();
    let is_left = |ip| withdrawn.contains(&ip) || avoided.as_ref().is_some_and(|avoided| avoided.rank(ip) > 0);
    for version in Version::ALL {
        let has_left = avoided.is_some() || withdrawn.iter().any(|ip| Version::of(*ip) == version);
        if !has_left && !has_new_frontend(syncer, version) {
            continue;
        }
        let maps = frontend_maps(version);
        for protocol in [Protocol::Tcp, Protocol::Sctp] {
            if !services.has_port(protocol) {
                continue;
            }
            let mut flows = syncer.netlink.unreplied_flows(version, protocol)?;
            flows.retain(|flow| {
                let to = flow.original.destination;
                let has_frontend = |map: &String| syncer.desired.has_element(map, Destination::new(protocol, to).key());
                match is_translated(flow) {
                    true => is_left(flow.reply.source.ip()),
                    false => maps.iter().any(has_frontend),
                }
            });
            syncer.netlink.delete_flows(&flows)?;
        }
    }
    Ok(())
}

fn is_translated(flow: &Flow) -> bool {
    flow.reply.source != flow.original.destination
}

/// Deletes stale UDP entries, so that active clients reach current endpoints. Returns the number deleted.
fn delete_stale_flows(services: &mut Services, syncer: &mut TableSyncer) -> Result<u64, Error> {
    let moved = services.take_moved();
    let mut count = 0;
    for version in Version::ALL {
        if !moved.keys().any(|frontend| frontend.version() == version) {
            continue;
        }
        let mut flows = syncer.netlink.flows(version, Protocol::Udp)?;
        flows.retain(|flow| services.is_stale(&moved, flow));
        syncer.netlink.delete_flows(&flows)?;
        count += flows.len() as u64;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_cleanup_runs_at_once_and_a_burst_shares_the_next() {
        let mut cleanup = Cleanup::default();
        let start = Instant::now();
        assert!(!cleanup.is_due(None, start));
        assert!(cleanup.is_due(Some(PAUSE), start));
        assert_eq!(cleanup.due_in(start), None);
        assert!(!cleanup.is_due(Some(PAUSE), start + PAUSE / 4));
        assert!(!cleanup.is_due(Some(PAUSE), start + PAUSE / 2));
        assert_eq!(cleanup.due_in(start + PAUSE / 2), Some(PAUSE / 2));
        assert!(cleanup.is_due(Some(PAUSE), start + PAUSE));
        assert_eq!(cleanup.due_in(start + PAUSE), None);
    }

    #[test]
    fn stale_flows_do_not_wait_as_long_as_new_frontends() {
        let mut cleanup = Cleanup::default();
        let start = Instant::now();
        assert!(cleanup.is_due(Some(NEW_FRONTEND_PAUSE), start));
        assert!(!cleanup.is_due(Some(NEW_FRONTEND_PAUSE), start + PAUSE));
        assert_eq!(cleanup.due_in(start), Some(NEW_FRONTEND_PAUSE));
        assert!(cleanup.is_due(Some(PAUSE), start + PAUSE));
        assert_eq!(cleanup.due_in(start), None);
    }
}

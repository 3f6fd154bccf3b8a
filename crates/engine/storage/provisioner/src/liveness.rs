//! The time for which this leader has seen each member down, or without a working disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Key, Members, Reconciler, Requeue, Watches};
use parking_lot::Mutex;
use revoada_core::Class;
use tokio::time::Instant;

/// Time at the start of a term that does not count as downtime of a member that was already down. After a lost quorum,
/// members return one by one. A leader that has just died is still up at that point, so it gets no such time.
const TERM_GRACE: Duration = Duration::from_secs(10);

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Up,
    /// Silent for the node monitor grace period, and then for this long.
    Down(Duration),
    /// Its disk has had a confirmed fault for this long, over which it may have exited. Most members are healthy.
    DiskFaulty(Duration),
    /// It has left or was expelled.
    Gone,
}

/// The time for which a member could serve no volume.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Outage {
    since: Instant,
    is_of_disk: bool,
}

/// The facts about a member that decide whether it gets new copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    pub is_control: bool,
    /// It has a disk or network fault that most members do not share.
    pub is_unhealthy: bool,
}

/// Liveness of all members.
pub(crate) struct Liveness {
    members: Arc<dyn Members>,
    counts_from: Instant,
    /// `None` for a member that is up.
    outages: Mutex<BTreeMap<String, Option<Outage>>>,
    standings: Mutex<BTreeMap<String, Standing>>,
    subscribers: Mutex<Vec<Box<dyn Fn() + Send>>>,
}

impl Liveness {
    pub(crate) fn new(members: Arc<dyn Members>) -> Self {
        let liveness = Self {
            members,
            counts_from: Instant::now() + TERM_GRACE,
            outages: Mutex::default(),
            standings: Mutex::default(),
            subscribers: Mutex::default(),
        };
        liveness.refresh();
        liveness
    }

    pub(crate) fn of(&self, node: &str) -> Presence {
        let all = self.outages.lock();
        match all.get(node) {
            Some(None) => Presence::Up,
            Some(Some(outage)) if outage.is_of_disk => Presence::DiskFaulty(outage.since.elapsed()),
            Some(Some(outage)) => Presence::Down(outage.since.elapsed()),
            // Membership is not known yet.
            None if all.is_empty() => Presence::Down(Duration::ZERO),
            None => Presence::Gone,
        }
    }

    pub(crate) fn standing(&self, node: &str) -> Standing {
        self.standings.lock().get(node).copied().unwrap_or_default()
    }

    /// Returns the names of all members, or none while the membership is unknown.
    pub(crate) fn members(&self) -> Vec<String> {
        self.outages.lock().keys().cloned().collect()
    }

    /// Calls `on_change` whenever a member comes or goes, or its standing changes.
    pub(crate) fn subscribe(&self, on_change: impl Fn() + Send + 'static) {
        self.subscribers.lock().push(Box::new(on_change));
    }

    /// Returns whether anything changed.
    fn refresh(&self) -> bool {
        let (now, health) = (Instant::now(), self.members.health());
        let members = self.members.nodes();
        let mut standings = BTreeMap::new();
        for member in &members {
            let standing = Standing {
                is_control: member.class == Class::Control,
                is_unhealthy: health.verdicts.is_degraded(&member.member_id) && !health.verdicts.is_widespread(),
            };
            standings.insert(member.name.clone(), standing);
        }
        let has_new_standings = std::mem::replace(&mut *self.standings.lock(), standings.clone()) != standings;
        let mut known = self.outages.lock();
        let fresh = members.into_iter().map(|member| {
            let since = match known.get(&member.name) {
                Some(outage) => outage.map_or(now, |outage| outage.since),
                None => now.max(self.counts_from),
            };
            let verdict = health.verdicts.reason_to_vacate(&member.member_id);
            let is_of_disk = verdict.is_some_and(|verdict| verdict.cause().is_disk());
            let is_out = !member.is_alive || is_of_disk;
            (member.name, is_out.then_some(Outage { since, is_of_disk }))
        });
        let fresh = fresh.collect();
        std::mem::replace(&mut *known, fresh) != *known || has_new_standings
    }
}

/// Keeps a [`Liveness`] up to date.
pub(crate) struct Tracker(pub Arc<Liveness>);

impl Reconciler for Tracker {
    const NAME: &'static str = "volume-liveness";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.0.members.watch());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        if self.0.refresh() {
            self.0.subscribers.lock().iter().for_each(|notify| notify());
        }
        Ok(Requeue::OnChange)
    }
}

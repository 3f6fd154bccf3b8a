//! The time for which this leader has seen each member down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Key, Members, Reconciler, Requeue, Watches};
use parking_lot::Mutex;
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
    /// It has left or was expelled.
    Gone,
}

/// Liveness of all members.
pub(crate) struct Liveness {
    members: Arc<dyn Members>,
    counts_from: Instant,
    /// `None` for a member that is up.
    down_since: Mutex<BTreeMap<String, Option<Instant>>>,
    subscribers: Mutex<Vec<Box<dyn Fn() + Send>>>,
}

impl Liveness {
    pub fn new(members: Arc<dyn Members>) -> Self {
        let liveness = Self {
            members,
            counts_from: Instant::now() + TERM_GRACE,
            down_since: Mutex::default(),
            subscribers: Mutex::default(),
        };
        liveness.refresh();
        liveness
    }

    pub fn of(&self, node: &str) -> Presence {
        let all = self.down_since.lock();
        match all.get(node) {
            Some(None) => Presence::Up,
            Some(Some(since)) => Presence::Down(since.elapsed()),
            // Membership is not known yet.
            None if all.is_empty() => Presence::Down(Duration::ZERO),
            None => Presence::Gone,
        }
    }

    /// Returns the names of all members, or none while the membership is unknown.
    pub fn members(&self) -> Vec<String> {
        self.down_since.lock().keys().cloned().collect()
    }

    /// Calls `on_change` whenever a member comes or goes.
    pub fn subscribe(&self, on_change: impl Fn() + Send + 'static) {
        self.subscribers.lock().push(Box::new(on_change));
    }

    /// Returns whether anything changed.
    fn refresh(&self) -> bool {
        let now = Instant::now();
        let mut known = self.down_since.lock();
        let fresh = self.members.nodes().into_iter().map(|member| {
            let since = match known.get(&member.name) {
                Some(since) => since.unwrap_or(now),
                None => now.max(self.counts_from),
            };
            (member.name, (!member.is_alive).then_some(since))
        });
        let fresh = fresh.collect();
        std::mem::replace(&mut *known, fresh) != *known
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

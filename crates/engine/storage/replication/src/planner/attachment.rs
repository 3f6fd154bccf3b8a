//! The choice of the primary, and the wait until the pods of the last attached node have stopped.

use super::Planner;
use crate::{Fencing, Phase};

impl Planner<'_> {
    pub(super) fn appoint_primary(&mut self) {
        let active = self.next.phase == Phase::Active;
        let usable = || self.next.in_sync().filter(|node| self.is_alive(node));
        let caretaker = usable()
            .find(|node| self.old.is_primary(node))
            .or_else(|| usable().next());
        let attached = self.wish.attached.as_deref().filter(|_| active);
        let primary = attached.or(caretaker).or(self.old.primary.as_deref());
        self.next.primary = primary.filter(|_| active).map(str::to_owned);
        let is_movable = self.next.guarded && self.wanted() > 1 && self.next.phase != Phase::Deleting;
        self.next.fencing = self
            .fencing()
            .filter(|fencing| is_movable && attached != Some(fencing.node.as_str()));
        // The new primary prepares its session meanwhile.
        self.next.attached = attached.is_some() && self.next.fencing.is_none();
    }

    /// Returns the node whose pods may still run.
    fn fencing(&self) -> Option<Fencing> {
        let Some(fencing) = &self.old.fencing else {
            let holder = self.old.primary.clone().filter(|_| self.old.attached);
            return holder.map(|node| Fencing {
                node,
                since: self.next.revision,
            });
        };
        let confirms = |node: &str| {
            let report = self.reports.get(node);
            report.is_some_and(|report| report.fenced == Some(fencing.since))
        };
        // The holder needs all of these copies for a renewal, so the word of one is enough.
        let has_run_out = self.old.in_sync().any(confirms) && self.wish.renewal_left_ms == 0;
        (!confirms(&fencing.node) && !has_run_out).then(|| fencing.clone())
    }
}

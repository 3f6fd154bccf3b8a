//! At most one transition is in flight, and the state machine rejects none of the planner's commands.

use revoada_core::model::ModelEvent;
use revoada_core::planner::Decision;
use revoada_core::transition::{Phase, Step};

use super::Violation;

const NAME: &str = "one transition in flight";

/// Tracks whether a transition is in flight.
#[derive(Debug, Clone, Default)]
pub struct OneTransition {
    in_flight: bool,
}

impl OneTransition {
    pub(super) fn check(&mut self, happenings: &[(u64, ModelEvent)]) -> Result<u64, Violation> {
        let mut committed = 0;
        for (_, event) in happenings {
            match event {
                ModelEvent::Decided(Decision::Begin(spec)) if self.in_flight => {
                    return Err(Violation::new(NAME, format!("a second transition began: {spec:?}")));
                }
                ModelEvent::Decided(Decision::Begin(_)) => self.in_flight = true,
                ModelEvent::Stepped(_, Step::Advance(Phase::Committed)) => {
                    self.in_flight = false;
                    committed += 1;
                }
                // An abort takes two rounds if a learner must be removed first.
                ModelEvent::Stepped(_, Step::Abort { undo: None, .. }) => self.in_flight = false,
                ModelEvent::Refused(
                    kind @ ("begin-transition" | "advance-transition" | "abort-transition" | "seal"),
                    refusal,
                ) => return Err(Violation::new(NAME, format!("{kind} was rejected: {refusal}"))),
                _ => {}
            }
        }
        Ok(committed)
    }

    pub(super) fn on_recovery(&mut self) {
        self.in_flight = false;
    }
}

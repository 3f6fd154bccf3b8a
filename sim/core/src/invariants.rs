//! Invariants of the core simulation, one per file.

pub mod chain;
pub mod damper;
pub mod liveness;
pub mod one_transition;
pub mod replacement;
pub mod voters;

use revoada_core::model::{Model, ModelEvent};

use crate::fault::Fault;

/// An invariant violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant.
    pub invariant: &'static str,
    /// Description of the counterexample.
    pub message: String,
}

impl Violation {
    pub(crate) fn new(invariant: &'static str, message: impl Into<String>) -> Self {
        Self {
            invariant,
            message: message.into(),
        }
    }
}

/// Checks the invariants that must hold after every step.
#[derive(Debug, Clone, Default)]
pub struct Monitor {
    voters: voters::Voters,
    one: one_transition::OneTransition,
    chain: chain::Chain,
    replacement: replacement::Replacement,
    pub(crate) after_settling: Vec<String>,
    is_settled: bool,
}

impl Monitor {
    /// Checks the model after a step. Returns the number of transitions that the step committed.
    pub fn observe(&mut self, model: &Model, happenings: &[(u64, ModelEvent)]) -> Result<u64, Violation> {
        if self.is_settled {
            self.after_settling
                .extend(happenings.iter().map(|(_, event)| model.describe(event)));
        }
        self.voters.check(model)?;
        self.voters.check_growth(model, happenings)?;
        self.chain.check(model)?;
        self.replacement.check(model)?;
        damper::check(model, happenings)?;
        self.one.check(happenings)
    }

    /// Notifies the invariants of an injected fault.
    pub fn on_fault(&mut self, model: &Model, fault: Fault) {
        self.voters.on_fault(model);
        self.replacement.on_fault();
        if fault == Fault::Recover {
            self.chain.on_recovery(model);
            self.one.on_recovery();
        }
    }

    /// Marks the cluster as converged. Any later event counts as flapping.
    pub fn settled(&mut self) {
        self.is_settled = true;
    }
}

//! Reinvocation state of the mutating webhooks or policies for one request, which runs them in one or two rounds.

use std::collections::BTreeSet;

use serde_json::Value;

/// The state of either the webhooks or the policies.
#[derive(Default)]
pub(super) struct Reinvocation {
    round: usize,
    /// The object after the previous round, if anything may be reinvoked.
    left: Value,
    /// Keys of the invocations that had `reinvocationPolicy: IfNeeded`.
    called: BTreeSet<String>,
    /// Keys to reinvoke.
    wanted: BTreeSet<String>,
    changed: bool,
}

impl Reinvocation {
    /// Returns the round, from 0.
    pub(crate) fn round(&self) -> usize {
        self.round
    }

    /// Returns whether the object was changed, which requires a second round.
    pub(crate) fn is_changed(&self) -> bool {
        self.changed
    }

    /// Returns whether a webhook or policy runs in this round.
    pub(crate) fn is_due(&self, key: &str) -> bool {
        self.round == 0 || self.wanted.contains(key)
    }

    /// Records an invocation that is repeated if the object changes afterwards.
    pub(crate) fn record_call(&mut self, key: String) {
        self.called.insert(key);
    }

    /// Records a change of the object.
    pub(crate) fn record_change(&mut self) {
        self.changed = true;
        self.wanted.append(&mut self.called);
    }

    /// Starts a round with the current object.
    pub(crate) fn begin(&mut self, round: usize, object: &Value) {
        self.round = round;
        if self.left != *object {
            self.wanted.append(&mut self.called);
        }
    }

    /// Ends a round with its result.
    pub(crate) fn end(&mut self, object: &Value) {
        if !self.called.is_empty() {
            self.left = object.clone();
        }
    }
}

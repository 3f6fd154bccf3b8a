//! FailedScheduling messages in upstream's format.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::framework::Rejection;

/// Number of nodes by rejection reason.
#[derive(Debug, Default)]
pub(crate) struct Reasons(BTreeMap<Cow<'static, str>, usize>);

impl Reasons {
    /// Counts the reasons of one node.
    pub(crate) fn add(&mut self, rejection: &Rejection) {
        for reason in &rejection.reasons {
            self.count(reason.clone(), 1);
        }
    }

    /// Counts one reason for several nodes.
    pub(crate) fn count(&mut self, reason: impl Into<Cow<'static, str>>, nodes: usize) {
        if nodes > 0 {
            *self.0.entry(reason.into()).or_default() += nodes;
        }
    }

    /// Formats `1 Insufficient cpu, 2 node(s) were unschedulable`.
    pub(crate) fn listed(&self) -> String {
        let mut all = Vec::from_iter(self.0.iter().map(|(reason, count)| format!("{count} {reason}")));
        all.sort();
        all.join(", ")
    }
}

/// Formats `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable.`, followed by the PostFilter
/// message.
pub(crate) fn unavailable(nodes: usize, reasons: &Reasons, after: &str) -> String {
    written(nodes, &reasons.listed(), after)
}

/// Formats `0/3 nodes are available: REASON.`, followed by the PostFilter message.
pub(crate) fn refused(nodes: usize, rejection: &Rejection, after: &str) -> String {
    written(nodes, &rejection.reasons.join(", "), after)
}

fn written(nodes: usize, reasons: &str, after: &str) -> String {
    let mut message = format!("0/{nodes} nodes are available:");
    for (part, end) in [(reasons, "."), (after, "")] {
        if !part.is_empty() {
            message.push(' ');
            message.push_str(part);
            message.push_str(end);
        }
    }
    message
}

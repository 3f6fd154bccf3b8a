//! Linearizability: every operation on a key appears to take effect at one instant between its invocation and its
//! response.
//!
//! Defined by Herlihy and Wing (1990). The property is local (their theorem 1), so each key is checked separately. The
//! search is Wing and Gong's (1993) with Lowe's improvements (2017). The sequential model follows the etcd API
//! guarantees (strict serializability of KV operations) and the Kubernetes API concepts (resourceVersion, optimistic
//! concurrency). The check uses only client observations; applied entries serve only to identify responses from a
//! history that a recovery abandoned.

mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Write;

use super::Violation;
use crate::history::History;
use crate::record::{Call, Op, Outcome, Timestamp};
use search::{Effect, Precondition, State, Step, Verdict};

/// Name of the invariant.
pub const NAME: &str = "linearizability: every call takes effect between its invocation and its answer";

/// Maximum number of configurations searched per key. Exceeding it is reported as a violation.
const BUDGET: usize = 300_000;

/// Maximum number of concurrent operations listed in a counterexample.
const SHOWN_MAX: usize = 8;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let mut keys: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in &history.record.ops {
        let of_key = keys.entry(op.key.as_str()).or_default();
        if !is_abandoned(history, op) {
            of_key.push(op);
        }
    }
    keys.into_iter().try_for_each(|(key, ops)| check_key(key, &ops))
}

/// Returns true if `op` belongs to a history that a recovery abandoned.
fn is_abandoned(history: &History<'_>, op: &Op) -> bool {
    let abandoned = |value: &str| {
        let is_there = |lineage: &crate::history::Lineage<'_>| lineage.of_value(value).next().is_some();
        !is_there(history.lineage()) && history.lineages.values().any(is_there)
    };
    if history.forked_since().is_none() {
        return false;
    }
    if let Outcome::Found { value, .. } = &op.outcome
        && abandoned(value)
    {
        return true;
    }
    match &op.call {
        Call::Create { value } | Call::Update { value, .. } if abandoned(value) => return true,
        Call::Create { value } | Call::Update { value, .. } => {
            if history.lineage().of_value(value).next().is_some() {
                return false;
            }
        }
        // The response to a surviving delete can arrive after the first abandoned entry was applied.
        Call::Delete { .. } if matches!(op.outcome, Outcome::Written { .. }) => {
            let during = |at: Timestamp| at > op.invoked && Some(at) < op.returned;
            let mut changes = history.lineage().of_key(&op.key);
            if changes.any(|committed| committed.change.value.is_none() && during(committed.at)) {
                return false;
            }
        }
        Call::Delete { .. } | Call::Get => {}
    }
    // A response from the old epoch can arrive after its machine has started the new one.
    let asked_old_epoch = history.branch_at(op.machine, op.invoked) < history.surviving;
    op.returned.is_some_and(|returned| {
        history.is_from_abandoned(op.machine, returned) || (asked_old_epoch && Some(returned) >= history.forked_since())
    })
}

fn check_key(key: &str, ops: &[&Op]) -> Result<(), Violation> {
    let steps = steps(ops)?;
    let tried = match search::search(&steps, BUDGET) {
        Verdict::Linearizable { .. } => return Ok(()),
        Verdict::NotLinearizable { .. } => return Err(explain(key, ops)),
        Verdict::GaveUp { tried } => tried,
    };
    let unknown = ops.iter().filter(|op| op.outcome == Outcome::Unknown).count();
    let message = format!(
        "undecided: search for {key} stopped after {tried} configurations ({} calls, {unknown} with unknown outcome)",
        ops.len()
    );
    let last = ops.iter().map(|op| op.invoked).max().unwrap_or_default();
    Err(Violation::new(NAME, last, message))
}

/// Converts operations to search steps. Reads supply the revisions of the values they returned.
fn steps(ops: &[&Op]) -> Result<Vec<Step>, Violation> {
    let names = name_writes(ops)?;
    let step = |(n, op): (usize, &&Op)| {
        let (effect, optional) = effect(op, names.get(&n).copied())?;
        Some(Step {
            op: n,
            invoked: op.invoked.order,
            returned: op.returned.map_or(u64::MAX, |at| at.order),
            optional,
            effect,
        })
    };
    Ok(ops.iter().enumerate().filter_map(step).collect())
}

/// Returns the revision of each write that a client observed, either in the write's response or by reading its value.
fn name_writes(ops: &[&Op]) -> Result<BTreeMap<usize, u64>, Violation> {
    let mut writers: BTreeMap<&str, usize> = BTreeMap::new();
    let mut names: BTreeMap<usize, u64> = BTreeMap::new();
    let mut whose: BTreeMap<u64, usize> = BTreeMap::new();
    for (n, op) in ops.iter().enumerate() {
        if let Call::Create { value } | Call::Update { value, .. } = &op.call {
            writers.insert(value, n);
        }
        if let Outcome::Written {
            revision: revision @ 1..,
        } = op.outcome
        {
            names.insert(n, revision);
            if let Some(other) = whose.insert(revision, n) {
                let message = format!("two writes with the same revision:\n  {}\n  {op}", ops[other]);
                return Err(Violation::new(NAME, op.invoked, message));
            }
        }
    }
    for op in ops {
        let Outcome::Found { value, revision } = &op.outcome else {
            continue;
        };
        let Some(writer) = writers.get(value.as_str()).copied() else {
            return Err(Violation::new(
                NAME,
                op.invoked,
                format!("read of a value that was never written:\n  {op}"),
            ));
        };
        let refused = !matches!(ops[writer].outcome, Outcome::Written { .. } | Outcome::Unknown);
        let differs = *names.entry(writer).or_insert(*revision) != *revision;
        let taken = *whose.entry(*revision).or_insert(writer) != writer;
        let wrong = if refused {
            "read of a value whose write was rejected"
        } else if differs {
            "a value at two revisions"
        } else if taken {
            "two values at one revision"
        } else {
            continue;
        };
        let message = format!("{wrong}:\n  {}\n  {op}", ops[writer]);
        return Err(Violation::new(NAME, op.invoked, message));
    }
    Ok(names)
}

/// Returns the effect of `op`, and whether it may not have taken effect. Returns `None` if the response carries no
/// information about the key.
fn effect(op: &Op, revision: Option<u64>) -> Option<(Effect, bool)> {
    let (precondition, leaves) = match &op.call {
        Call::Create { .. } => (Precondition::Absent, true),
        Call::Update { expected, .. } => (expected.map_or(Precondition::Present, Precondition::At), true),
        Call::Delete { expected } => (expected.map_or(Precondition::Present, Precondition::At), false),
        Call::Get => {
            return match &op.outcome {
                Outcome::Found { revision, .. } => Some((Effect::Found(*revision), false)),
                Outcome::Absent => Some((Effect::Absent, false)),
                _ => None,
            };
        }
    };
    let write = Effect::Write {
        precondition,
        leaves,
        revision,
    };
    match (&op.outcome, precondition) {
        (Outcome::Written { .. }, _) => Some((write, false)),
        // A read of the written value proves that the write took effect.
        (Outcome::Unknown, _) => Some((write, revision.is_none())),
        (Outcome::Exists, Precondition::Absent) => Some((Effect::Exists, false)),
        (Outcome::Absent, Precondition::Present | Precondition::At(_)) => Some((Effect::Absent, false)),
        (Outcome::Conflict, Precondition::At(expected)) => Some((Effect::NotAt(expected), false)),
        _ => None,
    }
}

/// Returns the history as of `last`. Operations that returned later have an unknown outcome.
fn until<'a>(ops: &[&'a Op], last: Timestamp) -> Vec<std::borrow::Cow<'a, Op>> {
    use std::borrow::Cow;
    let known = ops.iter().filter(|op| op.invoked <= last);
    known
        .map(|op| match op.returned {
            Some(returned) if returned > last => Cow::Owned(Op {
                returned: None,
                outcome: Outcome::Unknown,
                ..(*op).clone()
            }),
            _ => Cow::Borrowed(*op),
        })
        .collect()
}

fn holds_until(ops: &[&Op], last: Timestamp) -> Verdict {
    let known = until(ops, last);
    let known: Vec<&Op> = known.iter().map(AsRef::as_ref).collect();
    match steps(&known) {
        Ok(steps) => search::search(&steps, BUDGET),
        Err(_) => Verdict::NotLinearizable { stuck: Vec::new() },
    }
}

/// Finds the first response that makes the history non-linearizable. Binary search works because every extension of
/// such a history is also non-linearizable.
fn explain(key: &str, ops: &[&Op]) -> Violation {
    let mut answered: Vec<(Timestamp, &Op)> = ops.iter().filter_map(|op| Some((op.returned?, *op))).collect();
    answered.sort_by_key(|(at, _)| *at);
    let first = answered.partition_point(|(at, _)| matches!(holds_until(ops, *at), Verdict::Linearizable { .. }));
    let Some((at, culprit)) = answered.get(first).copied() else {
        // No single response is responsible; report the violation without one.
        return Violation {
            invariant: NAME,
            message: format!("no order of the calls on {key} explains their responses"),
            at: None,
        };
    };
    let known = until(ops, at);
    let known: Vec<&Op> = known.iter().map(AsRef::as_ref).collect();
    let mut message = format!("{key}: no linearization explains this response:\n  {culprit}\n");
    if let Verdict::NotLinearizable { stuck } = holds_until(ops, at) {
        for (state, tail) in stuck {
            let state = match state {
                State::Absent => "absent".to_owned(),
                State::At(revision) => format!("at revision {revision}"),
                State::Unnamed => "present at a revision that no client observed".to_owned(),
            };
            let _ = writeln!(message, "tried: the key is {state}, after");
            for op in tail {
                let _ = writeln!(message, "  {}", known[op]);
            }
        }
    }
    let mut around: Vec<&&Op> = known
        .iter()
        .filter(|op| op.invoked != culprit.invoked && op.returned.is_none_or(|r| r > culprit.invoked))
        .collect();
    around.sort_by_key(|op| std::cmp::Reverse(op.invoked));
    let more = around.len().saturating_sub(SHOWN_MAX);
    around.truncate(SHOWN_MAX);
    if !around.is_empty() {
        let _ = writeln!(message, "concurrent calls and calls with unknown outcome:");
    }
    for op in around.iter().rev() {
        let _ = writeln!(message, "  {op}");
    }
    if more > 0 {
        let _ = writeln!(message, "  and {more} older ones");
    }
    Violation::new(NAME, at, message.trim_end())
}

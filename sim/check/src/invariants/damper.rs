//! Flap damping: a recently demoted member is not promoted during its cooldown.
//!
//! Modelled on route flap damping (RFC 2439): the cooldown doubles with each demotion
//! ([`revoada_core::policy::cooldown_ms`]). It does not apply when replacing a voter that is dead or that an operator
//! moves out.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::MemberId;
use revoada_core::chain::{Block, Event};
use revoada_core::policy::COOLDOWN_MS;
use revoada_core::state::MeshState;
use revoada_core::transition::{Transition, TransitionSpec};

use super::Violation;
use crate::history::History;
use crate::record::{ObservedView, RECOVER, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "the damper holds";

/// Maximum number of optional promotions of one member within [`WINDOW_MS`].
const PROMOTIONS_MAX: usize = 6;
/// See [`PROMOTIONS_MAX`].
const WINDOW_MS: u64 = 60_000;

/// Tolerance when comparing simulated time with the leaders' clocks, in milliseconds.
const CLOCK_MS: u64 = 2_000;
/// Operator actions that end a cooldown or prevent one.
const OPERATOR_ACTIONS: [&str; 6] = ["drain", "undrain", "leave", "expel", "return", RECOVER];
/// Maximum time until a new formation is committed, in milliseconds.
const FORMATION_COMMIT_MS: u64 = 30_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let mut begun = BTreeSet::new();
    for view in &history.record.views {
        let state = &view.state;
        let Some(transition) = state.in_flight() else { continue };
        let epoch = state.chain().map_or(0, |chain| chain.epoch());
        let branch = history.branch(view.machine, epoch, view.at);
        if !begun.insert((branch, transition.id)) || !is_free_promotion(&transition.spec) {
            continue;
        }
        too_soon(history, branch, view, transition)?;
    }
    promotion_rate(history)
}

/// Checks that the minimum cooldown has passed since the member's demotion. Uses simulated time, because the leaders'
/// clocks may be skewed.
fn too_soon(history: &History<'_>, branch: u64, view: &ObservedView, transition: &Transition) -> Result<(), Violation> {
    let (state, member) = (&view.state, transition.spec.member);
    let Some(lost) = last_loss(state, &member) else {
        return Ok(());
    };
    let Some(shown) = history.blocks_shown(branch).get(&lost.index).copied() else {
        return Ok(());
    };
    let waited_ms = view.at.at_ms.saturating_sub(shown.at_ms);
    if waited_ms + CLOCK_MS >= COOLDOWN_MS {
        return Ok(());
    }
    let by_state = state.cooling_until_ms(&member) > transition.since_ms && state.hold(&member).is_none();
    // Regardless of the recorded cooldown, this is a violation if the clocks agree and no operator action ended or
    // prevented the cooldown.
    let by_clock_ms = transition.since_ms.saturating_sub(lost.proposed_ms);
    let is_plain = waited_ms.abs_diff(by_clock_ms) < CLOCK_MS && !has_operator_action(history, shown, view.at);
    if by_state || is_plain {
        let message = format!(
            "{} is promoted ({} -> {}, {}) {waited_ms} ms after its demotion in block {}",
            member.short(),
            transition.spec.from,
            transition.spec.to,
            transition.spec.reason,
            lost.index
        );
        return Err(Violation::new(NAME, view.at, message));
    }
    Ok(())
}

fn has_operator_action(history: &History<'_>, lost: Timestamp, now: Timestamp) -> bool {
    let faults = history.record.faults.iter().filter(|fault| fault.at < now);
    faults.into_iter().any(|fault| match fault.kind {
        "formation" => fault.at.at_ms + FORMATION_COMMIT_MS > lost.at_ms,
        // Until the cluster is ready, the runner changes its formation.
        "cluster-ready" => fault.at > lost,
        kind => OPERATOR_ACTIONS.contains(&kind),
    })
}

fn is_free_promotion(spec: &TransitionSpec) -> bool {
    spec.to > spec.from && spec.replaces.is_none() && !spec.reason.starts_with("recorded")
}

/// Returns the last block that demoted `member`.
fn last_loss<'a>(state: &'a MeshState, member: &MemberId) -> Option<&'a Block> {
    let lost = |block: &&Block| match &block.event {
        Event::Transition {
            member: of, from, to, ..
        } if of == member => to < from,
        Event::Transition { replaces, .. } => replaces.as_ref() == Some(member),
        _ => false,
    };
    state.blocks().iter().rev().find(lost)
}

/// Checks that no member is promoted and demoted continuously, however short its cooldowns were.
fn promotion_rate(history: &History<'_>) -> Result<(), Violation> {
    let states = history.record.views.iter().map(|view| view.state.as_ref());
    let Some(state) = states.max_by_key(|state| state.chain().map(|chain| (chain.epoch(), chain.height()))) else {
        return Ok(());
    };
    let shown = history.blocks_shown(history.surviving);
    let mut promotions: BTreeMap<MemberId, Vec<Timestamp>> = BTreeMap::new();
    for block in state.blocks() {
        match &block.event {
            Event::Transition {
                member,
                from,
                to,
                replaces: None,
            } if to > from && !block.reason.starts_with("recorded") => {
                let Some(at) = shown.get(&block.index).copied() else {
                    continue;
                };
                let of_member = promotions.entry(*member).or_default();
                of_member.push(at);
                let window = of_member.len().checked_sub(PROMOTIONS_MAX + 1).map(|n| of_member[n]);
                if window.is_some_and(|first| at.at_ms < first.at_ms + WINDOW_MS) {
                    let message = format!(
                        "{} was promoted more than {PROMOTIONS_MAX} times in a minute",
                        member.short()
                    );
                    return Err(Violation::new(NAME, at, message));
                }
            }
            // A new formation or epoch resets the counts.
            Event::Formation { .. } | Event::Recover { .. } => promotions.clear(),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use revoada_core::role::Role;

    use super::*;
    use crate::testing::{TestCluster, assert_only};

    #[test]
    fn promotion_during_cooldown_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.change(1, Role::Worker, Role::Standby);
        cluster.change(1, Role::Standby, Role::Worker);
        cluster.pass_ms(COOLDOWN_MS / 2);
        cluster.change(1, Role::Worker, Role::Standby);
        assert_only(&cluster.finish(), NAME);
    }

    #[test]
    fn promotion_after_cooldown_is_allowed() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        cluster.change(1, Role::Worker, Role::Standby);
        cluster.change(1, Role::Standby, Role::Worker);
        cluster.pass_ms(COOLDOWN_MS);
        cluster.change(1, Role::Worker, Role::Standby);
        assert_eq!(crate::check_all(&cluster.finish()), []);
    }

    #[test]
    fn continuous_flapping_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.join(1);
        for _ in 0..8 {
            cluster.change(1, Role::Worker, Role::Standby);
            cluster.change(1, Role::Standby, Role::Worker);
            // Any hold command from an operator clears the cooldown.
            cluster.lift_hold(1);
        }
        cluster.pass_ms(COOLDOWN_MS);
        cluster.change(1, Role::Worker, Role::Standby);
        assert_only(&cluster.finish(), NAME);
    }
}

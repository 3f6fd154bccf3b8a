//! Flap damping: a member that was demoted, or whose promotion was aborted, is not promoted during its cooldown, except
//! to replace a voter that is dead or that an operator moves out.

use revoada_core::model::{Model, ModelEvent};
use revoada_core::planner::Decision;
use revoada_core::state::MeshState;

use super::Violation;

const NAME: &str = "the damper holds";

/// Minimum cooldown.
const COOLDOWN_MS: u64 = 10_000;

/// Checks the transitions that began in this step.
pub(super) fn check(model: &Model, happenings: &[(u64, ModelEvent)]) -> Result<(), Violation> {
    for (_, event) in happenings {
        let ModelEvent::Decided(Decision::Begin(spec)) = event else {
            continue;
        };
        let forced = spec.replaces.is_some() || spec.reason.starts_with("recorded");
        if spec.to <= spec.from || forced {
            continue;
        }
        let Some(state) = model.state() else { continue };
        let cooling = state.cooling_until_ms(&spec.member) > model.unix_ms();
        let demoted = last_demotion_ms(state, spec.member).is_some_and(|at_ms| model.unix_ms() < at_ms + COOLDOWN_MS);
        if cooling && demoted {
            return Err(Violation::new(NAME, model.describe(event)));
        }
    }
    Ok(())
}

/// Returns the time of the last block that demoted `member`.
fn last_demotion_ms(state: &MeshState, member: revoada_core::MemberId) -> Option<u64> {
    use revoada_core::chain::Event;
    let lost = |event: &Event| match event {
        Event::Transition {
            member: of, from, to, ..
        } if *of == member => to < from,
        Event::Transition { replaces, .. } => *replaces == Some(member),
        _ => false,
    };
    state
        .blocks()
        .iter()
        .rev()
        .find(|block| lost(&block.event))
        .map(|block| block.proposed_ms)
}

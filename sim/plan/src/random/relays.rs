//! Random plans behind NAT: the layout, and the loss of the relay.

use super::{RELAY_SEEDS, place};
use crate::layout::{Layout, Site};
use crate::plan::{Action, DiskFate, Plan, Step, Target};
use crate::rng::Rng;
use crate::rules::MACHINES_MAX;

const RELAY: Target = Target::Machine(0);

pub(crate) fn layout(seed: u64) -> Option<Layout> {
    use Site::{Home, Public, StrictHome};
    if !RELAY_SEEDS.contains(&seed) {
        return None;
    }
    let mut rng = Rng::new(seed ^ 0x4e41_5421);
    let further = [
        Public,
        Home(1),
        Home(1),
        Home(1),
        StrictHome(2),
        StrictHome(2),
        Home(3),
        Home(3),
    ];
    let mut sites = vec![Public, Home(1), StrictHome(2)];
    sites.resize_with(MACHINES_MAX, || rng.pick(&further).copied().unwrap_or(Public));
    Some(Layout {
        sites,
        home_ms: rng.between(2, 20),
        strict_home_ms: rng.between(2, 50),
    })
}

/// Crashes the relay once among the other faults, and once more when they are over.
pub(super) fn add_losses(rng: &mut Rng, plan: &mut Plan) {
    // No cluster survives the departure of its only public member.
    plan.steps.retain(|step| match step.action {
        Action::Leave { target } | Action::Expel { target } => matches!(target, Target::Machine(1..)),
        Action::Return { machine } | Action::RecoverAlone { machine } => machine != 0,
        _ => true,
    });
    let crash = |disk| Action::Crash { target: RELAY, disk };
    let start = (rng.between(500, 8_000), Action::Start { target: Some(RELAY) });
    place(rng, plan, vec![(0, crash(DiskFate::Kept)), start]);
    plan.steps.sort_by_key(|step| step.at_ms);
    for (action, wait_ms) in [(Action::Settle, 6_000), (crash(DiskFate::Lost), 15_000)] {
        let at_ms = plan.faults_end_ms;
        plan.steps.push(Step { at_ms, action });
        plan.faults_end_ms += wait_ms;
    }
}

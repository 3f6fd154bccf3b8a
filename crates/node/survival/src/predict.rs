//! The report for all machines, and its verdict in one line.

use crate::machine::{Machine, Outage, SoleRelay};
use crate::report::{Cause, Effect, Loss, Outcome, Quorum, Report, Verdict};
use crate::state::State;
use crate::workloads::Placed;
use crate::{addresses, data, listed, quorum};

/// Number of effects in a report. Each machine gets an equal share, but at least [`EFFECTS_MIN`].
const EFFECTS_MAX: usize = 1000;
const EFFECTS_MIN: usize = 3;

/// Predicts the loss of each machine that is up. `state` is the reason if the cluster's objects are not known.
pub fn predict(machines: &[Machine], has_quorum: bool, state: Result<&State, &str>) -> Report {
    let mut unchecked = Vec::from_iter(state.err().map(str::to_owned));
    let undecodable = state.iter().flat_map(|state| &state.undecodable);
    unchecked.extend(undecodable.map(|plural| format!("one of the stored {plural} cannot be decoded")));
    let is_complete = unchecked.is_empty();
    let mut up = Vec::from_iter(machines.iter().filter(|machine| machine.is_up()));
    up.sort_by_key(|machine| &machine.name);
    let mut known = state.ok().map(|state| (state, Placed::new(state, machines)));
    // An image that a pod needs is on that pod's machine.
    let has_pods = |name: &str| known.as_ref().is_some_and(|(_, placed)| placed.has_pods_on(name));
    let silent = up.iter().filter(|it| it.sole_images.is_none() && has_pods(&it.name));
    let silent = Vec::from_iter(silent.map(|it| it.name.clone()));
    if !silent.is_empty() {
        unchecked.push(format!("the images of {} are not known", listed(&silent, "and")));
    }
    let effects_max = (EFFECTS_MAX / up.len().max(1)).max(EFFECTS_MIN);
    let mut losses = Vec::new();
    for lost in up {
        let outage = Outage::new(machines, lost);
        let quorum = if has_quorum {
            quorum::after(&outage)
        } else {
            Quorum::Lost
        };
        let mut effects = of_members(&outage);
        if let Some((state, placed)) = &mut known {
            let data = data::effects(state, &outage, quorum);
            let stopped = data.iter().filter(|effect| effect.verdict() == Verdict::No);
            let stopped = Vec::from_iter(stopped.filter_map(|effect| effect.subject.strip_prefix("claim/")));
            effects.extend(placed.effects(&outage, quorum, &stopped));
            effects.extend(addresses::effects(state, &outage, quorum));
            effects.extend(data);
        }
        if quorum == Quorum::Unknown {
            for effect in effects.iter_mut().filter(|effect| effect.outcome == Outcome::Returns) {
                effect.outcome = Outcome::Unknown;
                effect.cause = Some(Cause::NoQuorum);
            }
        }
        let at_best = match quorum {
            Quorum::Lost => Verdict::No,
            Quorum::Kept if is_complete && !silent.contains(&lost.name) => Verdict::Yes,
            _ => Verdict::Unknown,
        };
        let verdict = effects.iter().map(Effect::verdict).fold(at_best, Verdict::min);
        let omitted = keep_worst(&mut effects, effects_max);
        losses.push(Loss {
            name: lost.name.clone(),
            verdict,
            quorum,
            successors: match quorum {
                Quorum::Lost => Vec::new(),
                _ => quorum::successors(&outage),
            },
            effects,
            omitted,
        });
    }
    Report {
        verdict: losses.iter().map(|loss| loss.verdict).min().unwrap_or(Verdict::Unknown),
        summary: summary(machines, has_quorum, &losses),
        unchecked,
        machines: losses,
    }
}

fn of_members(outage: &Outage<'_>) -> Vec<Effect> {
    let mut effects = Vec::new();
    let replicas = outage.machines.iter().filter(|machine| machine.role.is_replica());
    if outage.lost.role.is_replica() && replicas.count() == 1 {
        let reason = "no other member has a replica of the store";
        effects.push(Effect::new("cluster".to_owned(), "", Outcome::Lost).because(Cause::OnlyReplica, reason));
    }
    if let Some(SoleRelay::CutsOff(names)) = &outage.lost.relay {
        let cut_off = |name| Effect::new(format!("member/{name}"), "", Outcome::Stops).because(Cause::CutOff, "");
        effects.extend(names.iter().map(cut_off));
    }
    effects
}

/// Sorts and cuts the effects, and returns the number of omitted ones. One of each cause stays, for its finding.
fn keep_worst(effects: &mut Vec<Effect>, count_max: usize) -> usize {
    effects.sort_by_key(|effect| (effect.outcome, effect.cause.is_none(), effect.cause));
    let count = effects.len();
    let mut index = 0;
    let mut previous = None;
    effects.retain(|effect| {
        index += 1;
        let kind = (effect.outcome, effect.cause);
        previous.replace(kind) != Some(kind) && effect.cause.is_some() || index <= count_max
    });
    count - effects.len()
}

fn summary(machines: &[Machine], has_quorum: bool, losses: &[Loss]) -> String {
    let names = |is_named: fn(&Loss) -> bool| {
        let names = Vec::from_iter(losses.iter().filter(|loss| is_named(loss)).map(|loss| &loss.name));
        (!names.is_empty()).then(|| listed(&names, "or"))
    };
    if !has_quorum {
        "the cluster has no quorum, so nothing fails over".to_owned()
    } else if machines.len() == 1 {
        "the cluster is one machine, and does not survive its loss".to_owned()
    } else if let Some(names) = names(|loss| loss.quorum == Quorum::Lost) {
        format!("the cluster does not survive the loss of {names}")
    } else if let Some(names) = names(|loss| loss.verdict == Verdict::No) {
        format!("not all workloads and data survive the loss of {names}")
    } else if let Some(names) = names(|loss| loss.verdict == Verdict::Unknown) {
        format!("it is not known whether everything survives the loss of {names}")
    } else if losses.len() < machines.len() {
        "the cluster survives the loss of one more machine".to_owned()
    } else {
        "the cluster survives the loss of any one machine".to_owned()
    }
}

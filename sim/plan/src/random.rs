//! Random plan generator: a cluster, and repeated faults from a few categories.
//!
//! Each seed selects two to four [categories](categories::FaultCategory), so that faults interact instead of each
//! occurring once. A category generates *sequences*: small groups of related steps, such as a partition and its heal.
//! Many sequences are scheduled next to an existing step, because overlapping faults are the hardest case.

mod categories;
mod health;
mod lifecycle;
pub(crate) mod relays;
mod world;

use categories::FaultCategory;
use lifecycle::Lifecycle;

use crate::health::HealthPlan;
use crate::plan::{Action, Plan, Step};
use crate::rng::Rng;

/// Minimum and maximum number of steps in a random plan.
pub const STEPS: (usize, usize) = (6, 20);
/// Earliest and latest time at which the faults of a random plan end, in milliseconds.
pub const FAULTS_END_MS: (u64, u64) = (20_000, 45_000);
/// Time allowed for convergence after a random plan, in milliseconds.
pub const HEAL_MS: u64 = 60_000;

/// First seed whose plan also includes upgrades, restores, mistaken recoveries, lost logs or cluster-wide slow disks.
/// Lower seeds keep the plans that the corpus refers to.
pub const LIFECYCLE_SEEDS: u64 = 1_000_000;

/// Seeds whose plans also have homes behind NAT, and lose their relay. They exceed [`STEPS`] and [`FAULTS_END_MS`].
pub const RELAY_SEEDS: std::ops::Range<u64> = 50_000_000..60_000_000;

/// Seeds whose plans also have [hung disks](crate::health). They exceed [`STEPS`] and [`FAULTS_END_MS`] too.
pub const HEALTH_SEEDS: std::ops::Range<u64> = 60_000_000..70_000_000;

/// Returns the random plan for `seed`. The result is stable across versions and platforms.
pub fn random(seed: u64) -> Plan {
    generate(seed).0
}

pub(crate) fn generate(seed: u64) -> (Plan, HealthPlan) {
    let mut rng = Rng::new(seed);
    let mut categories = FaultCategory::choose(&mut rng);
    let lifecycle = if seed < LIFECYCLE_SEEDS {
        Vec::new()
    } else {
        Lifecycle::choose(&mut rng)
    };
    categories.retain(|category| lifecycle.iter().all(|event| event.allows(*category)));
    let mut plan = world::world(seed, &mut rng, &categories);
    let wanted = rng.between(STEPS.0 as u64, STEPS.1 as u64) as usize;
    let mut budget = categories::Budget::of(&plan);
    for event in lifecycle {
        let sequence = event.sequence(&mut rng, &plan, &mut budget);
        place(&mut rng, &mut plan, sequence);
    }
    // Use each category once, then pick at random. The loop is bounded because sequences that do not fit are dropped.
    for n in 0..200 {
        if plan.steps.len() >= wanted && n >= categories.len() {
            break;
        }
        // Some categories get exhausted, for example when no more members may leave.
        let category = match n {
            0..40 => categories.get(n).or_else(|| rng.pick(&categories)).copied(),
            _ => None,
        };
        let category = category.unwrap_or(FaultCategory::Partitions);
        let sequence = category.sequence(&mut rng, &plan, &mut budget);
        if plan.steps.len() + sequence.len() <= STEPS.1 {
            place(&mut rng, &mut plan, sequence);
        }
    }
    plan.steps.sort_by_key(|step| step.at_ms);
    tighten(&mut rng, &mut plan);
    if RELAY_SEEDS.contains(&seed) {
        relays::add_losses(&mut rng, &mut plan);
    }
    let health = match HEALTH_SEEDS.contains(&seed) {
        true => health::add_faults(&mut rng, &mut plan),
        false => HealthPlan::default(),
    };
    (plan, health)
}

/// Trims idle time from the start and end of the plan, because run time grows with simulated time.
fn tighten(rng: &mut Rng, plan: &mut Plan) {
    let (Some(first), Some(last)) = (plan.steps.first(), plan.steps.last()) else {
        return;
    };
    let early_ms = first.at_ms.saturating_sub(rng.between(500, 4_000));
    let last_ms = last.at_ms - early_ms;
    plan.steps.iter_mut().for_each(|step| step.at_ms -= early_ms);
    plan.faults_end_ms = (last_ms + rng.between(500, 3_000)).clamp(FAULTS_END_MS.0, plan.faults_end_ms);
}

/// Schedules a sequence at a random time. Drops steps that would come after the end of all faults, which undoes the
/// faults anyway.
fn place(rng: &mut Rng, plan: &mut Plan, sequence: Vec<(u64, Action)>) {
    let last_ms = plan.faults_end_ms - 100;
    let beside = if rng.chance(45) { rng.pick(&plan.steps) } else { None };
    let start_ms = match beside {
        Some(step) => (step.at_ms + rng.below(1_000)).saturating_sub(300).max(100),
        None => rng.between(300, plan.faults_end_ms * 8 / 10),
    };
    // Keep the order within a sequence: a member must leave before it returns, wherever other sequences were placed.
    let steps = sequence.into_iter().map(|(offset_ms, action)| Step {
        at_ms: start_ms + offset_ms,
        action,
    });
    plan.steps.extend(steps.filter(|step| step.at_ms < last_ms));
}

//! Shared faults: while most disks hang together, and while they recover one after another, every member knows that
//! the fault is widespread, no pod would be moved and nobody loses a role for ill health.

use super::{DiskState, MachineSample, Run, Sample, samples_in, violation};
use crate::Violation;

/// Name of the invariant.
pub const NAME: &str = "shared faults: nothing moves while most members are unhealthy";

/// The disks start to hang within this time of each other, in milliseconds.
const ONSET_MS: u64 = 500;
/// They hang for at least this long, after which all members must know.
const KNOWN_MS: u64 = 12_000;
/// The last one recovers within this time of the majority.
const RECOVERY_MS: u64 = 5_000;

fn most_hang(sample: &Sample) -> bool {
    sample.most(|_| true, MachineSample::is_hung) && sample.most(|it| it.is_control, MachineSample::is_hung)
}

fn observers(sample: &Sample) -> impl Iterator<Item = (usize, &MachineSample)> {
    sample.machines.iter().enumerate().filter(|(_, it)| it.role.is_some())
}

/// Returns whether hung disks are the only fault.
fn is_plain(sample: &Sample) -> bool {
    let is_plain = |it: &MachineSample| {
        it.is_running && !it.drops_probes && !it.lies && matches!(it.disk, DiskState::Working | DiskState::Hung)
    };
    !sample.is_partitioned && observers(sample).all(|(_, it)| is_plain(it))
}

fn has_hung(sample: &Sample) -> bool {
    sample.machines.iter().any(MachineSample::is_hung)
}

/// Returns the samples of a shared fault that starts after the first of these, up to the next fault of any kind.
fn episode(samples: &[Sample]) -> Option<&[Sample]> {
    let onset = samples_in(ONSET_MS);
    let has_verdicts = observers(&samples[0]).any(|(_, it)| it.verdicts.iter().next().is_some());
    if has_hung(&samples[0]) || has_verdicts || !most_hang(samples.get(onset)?) {
        return None;
    }
    let samples = &samples[..samples.iter().take_while(|it| is_plain(it)).count()];
    let lasted = samples.iter().skip(onset).take_while(|it| most_hang(it)).count();
    let recovered = onset + lasted + samples_in(RECOVERY_MS);
    let quiet = samples.iter().skip(recovered).take_while(|it| !has_hung(it)).count();
    (lasted > samples_in(KNOWN_MS)).then(|| &samples[..(recovered + quiet).min(samples.len())])
}

pub(super) fn check(run: &Run<'_>) -> Result<bool, Violation> {
    let mut has_episode = false;
    for episode in (0..run.samples.len()).filter_map(|start| episode(&run.samples[start..])) {
        has_episode = true;
        let known = &episode[samples_in(ONSET_MS + KNOWN_MS)];
        if let Some((observer, _)) = observers(known).find(|(_, it)| !it.verdicts.is_widespread()) {
            let message = format!("machine {observer} does not find the fault widespread");
            return violation(NAME, known.at, message);
        }
        for sample in episode {
            for (observer, MachineSample { verdicts, .. }) in observers(sample) {
                if let Some((id, _)) = verdicts.iter().find(|(id, _)| verdicts.reason_to_vacate(id).is_some()) {
                    let message = format!("machine {observer} would move the pods of {}", id.short());
                    return violation(NAME, sample.at, message);
                }
            }
        }
        let during = episode[0].at..episode[episode.len() - 1].at;
        let mut losses = run.role_losses.iter();
        if let Some(loss) = losses.find(|loss| during.contains(&loss.at) && loss.cause().is_some()) {
            let message = format!("machine {} lost its role: {}", loss.machine, loss.reason);
            return violation(NAME, loss.at, message);
        }
    }
    Ok(has_episode)
}

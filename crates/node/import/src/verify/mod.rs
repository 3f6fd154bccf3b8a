//! `engenho import verify`: the source's behaviour is recorded in each pass, and compared with the new cluster's.
//!
//! Both clusters can have the same addresses. The finish therefore probes once more, before any workload starts here.
//! An answer counts as the new cluster's only if it had stopped by then.

mod answer;
mod baseline;
mod compare;
mod probe;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use engenho_import_plan::{Finding, Severity};
use engenho_import_target::Phase;
use engenho_import_volumes::Progress;
use foundation::failure::refused;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use tokio::time::Instant;

use self::answer::Answer;
pub(crate) use self::baseline::{Baseline, Check, Endpoint, Probe};
pub use self::compare::{Comparison, Difference, Verdict};
use self::compare::{Evidence, Observed};
pub(crate) use self::probe::{HttpProbe, is_allowed};
use crate::destination::Destination;
use crate::finding;
use crate::inventory::Inventory;

/// Time for all probes of a pass, or of one comparison.
const PROBES_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for the finish, during which the applications are down.
const FINISH_TIMEOUT: Duration = Duration::from_secs(20);
const WAIT_INTERVAL: Duration = Duration::from_secs(5);
const ON_MEMBER: &str = "a member's machine reaches its own load balancers without the network; to check that others \
    can, repeat this on another machine with --kubeconfig and --source-stopped";

/// Settings of [`Import::record`](crate::Import::record).
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordOptions {
    /// Sends no probe.
    pub no_probes: bool,
    /// Also replaces the results of earlier passes that were better.
    pub replace: bool,
}

/// Records the behaviour of the source with the uid `source`, and returns the findings.
pub(crate) async fn record(
    inventory: &Inventory,
    source: &str,
    target: &Destination,
    options: RecordOptions,
) -> anyhow::Result<Vec<Finding>> {
    let earlier = match options.replace {
        true => None,
        false => Baseline::read(target, source).await?,
    };
    let mut baseline = Baseline {
        source: source.to_owned(),
        recorded_at: format!("{:.0}", jiff::Timestamp::now()),
        checks: inventory.checks(),
        workloads: inventory.reported_workloads(),
        images: inventory.images(),
        ..Baseline::default()
    };
    baseline.fit();
    if !options.no_probes {
        probe::run(&mut baseline.checks, PROBES_TIMEOUT, probe::is_allowed).await?;
    }
    let kept = earlier.map(|earlier| baseline.keep_better(earlier)).unwrap_or_default();
    baseline.fit();
    baseline.write(target).await?;

    let probed = baseline
        .checks
        .iter()
        .filter(|check| !matches!(check.probe, Probe::None(_)));
    let mut unanswered = BTreeSet::from_iter(probed.map(|check| check.object.clone()));
    for check in baseline
        .checks
        .iter()
        .filter(|check| check.best().is_some_and(Answer::is_response))
    {
        unanswered.remove(&check.object);
    }
    unanswered.retain(|_| !options.no_probes);
    let kept = finding(
        Severity::Note,
        "record-kept",
        "the record for `engenho import verify` keeps the earlier result of what is stopped, worse or not probed now",
        "if the source is as it should be, repeat the pass with --replace-record",
        kept,
    );
    let unanswered = finding(
        Severity::Warning,
        "not-recorded",
        "these sites and load balancers of the source report no address, or did not respond to this machine, so \
         `engenho import verify` cannot compare them",
        "repeat the pass while they run, on a machine that reaches them",
        unanswered,
    );
    Ok(kept.into_iter().chain(unanswered).collect())
}

/// Notes in the record which answers have stopped, and returns a finding on those that have not.
pub(crate) async fn release(baseline: &mut Baseline, is_on_member: bool) -> anyhow::Result<Option<Finding>> {
    let mut now = baseline.checks.clone();
    for check in now
        .iter_mut()
        .filter(|check| !check.best().is_some_and(Answer::is_response))
    {
        check.endpoints.clear();
    }
    probe::run(&mut now, FINISH_TIMEOUT, probe::is_allowed).await?;
    baseline.is_released_on_member = is_on_member;
    Ok(finding(
        Severity::Warning,
        "source-answers",
        "these still answer as they did in the source, although no workload runs here yet",
        "stop the source's pods on all its machines before you go on",
        mark_released(&mut baseline.checks, &now),
    ))
}

/// Returns the checks that still get their good answer.
fn mark_released(recorded: &mut [Check], now: &[Check]) -> BTreeSet<String> {
    let mut answering = BTreeSet::new();
    for (old, new) in recorded.iter_mut().zip(now) {
        old.released.clear();
        for (address, answer) in &new.answers {
            let Some(answer) = answer else { continue };
            if old.answers.get(address).is_some_and(|old| old.as_ref() != Some(answer)) {
                old.released.insert(*address);
            } else if answer.is_good() {
                answering.insert(old.name());
            }
        }
    }
    answering
}

/// Settings of [`Verification::run`].
#[derive(Debug, Clone, Copy, Default)]
pub struct VerifyOptions {
    /// Compares only addresses and workloads.
    pub no_probes: bool,
    /// The user vouches that the source answers nowhere.
    pub source_stopped: bool,
    /// Time for which the comparison is repeated while its result can improve.
    pub wait: Duration,
}

/// The comparison of the new cluster with the record of its source.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// True if something was compared, and nothing is different or unchecked.
    pub verified: bool,
    /// The time of the last pass.
    pub recorded_at: String,
    /// The results, the worst first.
    pub checks: Vec<Comparison>,
    /// Limits of the result.
    pub notes: Vec<&'static str>,
}

impl Verification {
    /// Compares. Fails before the finish, and without a record.
    pub fn run<'a>(
        target: &'a Destination,
        options: VerifyOptions,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(async move {
            let (import, deadline) = (target.import()?, Instant::now() + options.wait);
            if import.phase < Phase::Finishing {
                return Err(refused(
                    "no workload runs here yet, so only the source could answer: run `engenho import finish` first",
                ));
            }
            let baseline = Baseline::read(target, &import.source).await?.ok_or_else(|| {
                refused("the import left no record of the source's behaviour, so nothing can be compared: check your sites yourself")
            })?;
            let mut awaited = 0;
            loop {
                let verification = Self::once(target, &baseline, options).await?;
                let open = verification.checks.iter().filter(|check| check.may_improve).count();
                if open == 0 || Instant::now() >= deadline {
                    return Ok(verification);
                }
                if std::mem::replace(&mut awaited, open) != open {
                    progress(&format!("waiting for {open} of {} checks", verification.checks.len()));
                }
                tokio::time::sleep_until(deadline.min(Instant::now() + WAIT_INTERVAL)).await;
            }
        })
    }

    async fn once(target: &Destination, baseline: &Baseline, options: VerifyOptions) -> anyhow::Result<Self> {
        let (inventory, is_on_member) = (Inventory::read(&target.reader).await?, target.member.node.is_some());
        // A probe without a recorded answer would prove nothing.
        let answered = baseline.checks.iter().filter(|check| check.best().is_some());
        let answered = BTreeSet::from_iter(answered.map(Check::key));
        let is_probed = |check: &Check| !options.no_probes && answered.contains(&check.key());
        let (mut checks, others): (Vec<_>, Vec<_>) = inventory.checks().into_iter().partition(is_probed);
        probe::run(&mut checks, PROBES_TIMEOUT, probe::is_allowed).await?;
        checks.extend(others);
        let has_probed_balancer = checks
            .iter()
            .any(|check| check.object.starts_with("Service ") && check.best().is_some());
        let observed = Observed {
            checks,
            workloads: inventory.workloads(),
            has_probed: !options.no_probes,
            evidence: match options.source_stopped {
                true => Evidence::User,
                false if baseline.is_released_on_member && !is_on_member => Evidence::None,
                false => Evidence::Finish,
            },
        };
        let mut verification = Self::new(baseline, &observed);
        verification
            .notes
            .extend((is_on_member && has_probed_balancer).then_some(ON_MEMBER));
        Ok(verification)
    }

    fn new(baseline: &Baseline, observed: &Observed) -> Self {
        let mut checks = compare::compare(baseline, observed);
        foundation::ordered::Order::order_by_key(&mut checks[..], |check| std::cmp::Reverse(check.result));
        Self {
            verified: checks.first().is_some_and(|worst| worst.result == Verdict::Same),
            recorded_at: baseline.recorded_at.clone(),
            checks,
            notes: Vec::new(),
        }
    }

    /// Returns the number of checks with a result.
    pub fn count(&self, result: Verdict) -> usize {
        self.checks.iter().filter(|check| check.result == result).count()
    }
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for check in self.checks.iter().filter(|check| check.result != Verdict::Same) {
            writeln!(f, "{check}")?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {note}"))?;
        let [same, different, unchecked, skipped] =
            [Verdict::Same, Verdict::Different, Verdict::Unchecked, Verdict::Skipped].map(|result| self.count(result));
        write!(
            f,
            "{same} same, {different} different, {unchecked} unchecked and {skipped} skipped, compared with the source at {}",
            self.recorded_at
        )
    }
}

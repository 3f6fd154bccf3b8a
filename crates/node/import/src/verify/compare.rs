//! The comparison of the new cluster's behaviour with the record. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use serde::Serialize;

use super::answer::Answer;
use super::baseline::{Baseline, Check, Probe};
use crate::inventory::Readiness;

const MAY_BE_SOURCE: &str = "the source was not seen to stop giving this answer, so it may come from there; stop the \
    source's pods on all its machines, and pass --source-stopped";

/// The result of one comparison. Of several for one target, the greatest counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No probe applies, or probes are off.
    #[default]
    Skipped,
    /// It was checked before and now, and is the same.
    Same,
    /// It could not be checked before, or cannot be now.
    Unchecked,
    /// It differs.
    Different,
}

/// A property that has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// `exists`, `address`, `answer`, `status`, `redirect`, `challenge`, `certificate` or `ready`.
    pub field: &'static str,
    /// The value in the source.
    pub before: String,
    /// The value here.
    pub now: String,
}

/// The comparison of one URL, port or workload.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Comparison {
    /// The object, as `KIND NAMESPACE/NAME`.
    pub object: String,
    /// The URL, the port, or `pods`.
    pub target: String,
    /// The result.
    pub result: Verdict,
    /// The changes.
    pub differences: Vec<Difference>,
    /// The reasons why it, or a part of it, was not compared.
    pub reasons: BTreeSet<String>,
    /// True if waiting can improve the result.
    #[serde(skip)]
    pub(super) may_improve: bool,
}

impl Comparison {
    fn new(object: &str, target: &str) -> Self {
        Self {
            object: object.to_owned(),
            target: target.to_owned(),
            ..Self::default()
        }
    }

    fn compare(&mut self, field: &'static str, before: &dyn fmt::Display, now: &dyn fmt::Display) {
        let [before, now] = [before, now].map(|value| match value.to_string() {
            text if text.is_empty() => "none".to_owned(),
            text => text,
        });
        let difference = Difference { field, before, now };
        if difference.before != difference.now && !self.differences.contains(&difference) {
            self.may_improve |= field != "address" || difference.now == "none";
            self.result = Verdict::Different;
            self.differences.push(difference);
        }
    }

    fn conclude(&mut self, result: Verdict, reason: &str) {
        self.result = self.result.max(result);
        self.reasons.extend((!reason.is_empty()).then(|| reason.to_owned()));
    }

    /// Notes an obstacle that may pass.
    fn postpone(&mut self, reason: &str) {
        self.conclude(Verdict::Unchecked, reason);
        self.may_improve = true;
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match self.result {
            Verdict::Skipped => "skipped",
            Verdict::Same => "same",
            Verdict::Unchecked => "unchecked",
            Verdict::Different => "different",
        };
        write!(f, "{word}: {} {}", self.object, self.target)?;
        for Difference { field, before, now } in &self.differences {
            write!(f, "\n  {field}: {before} -> {now}")?;
        }
        self.reasons.iter().try_for_each(|reason| write!(f, "\n  {reason}"))
    }
}

/// The evidence that the source no longer answers at its addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    None,
    /// The probes of the finish.
    Finish,
    /// The user's word.
    User,
}

/// The new cluster's behaviour.
pub(crate) struct Observed {
    pub checks: Vec<Check>,
    pub workloads: BTreeMap<String, Readiness>,
    pub has_probed: bool,
    pub evidence: Evidence,
}

pub(crate) fn compare(before: &Baseline, now: &Observed) -> Vec<Comparison> {
    let current = BTreeMap::from_iter(now.checks.iter().map(|check| (check.key(), check)));
    let served = before
        .checks
        .iter()
        .filter(|check| check.best().is_some_and(Answer::is_response));
    let served = BTreeSet::from_iter(served.map(|check| &check.object));
    let mut all = Vec::new();
    for old in &before.checks {
        let mut comparison = Comparison::new(&old.object, &old.target);
        match (current.get(&old.key()), &old.probe) {
            (Some(new), _) => compare_check(&mut comparison, old, new, served.contains(&old.object), now),
            (None, Probe::None(reason)) if old.endpoints.is_empty() => comparison.conclude(Verdict::Skipped, reason),
            (None, _) => comparison.compare("exists", &format!("yes, at {}", old.shown_endpoints()), &"no"),
        }
        all.push(comparison);
    }
    for (name, old) in &before.workloads {
        let mut comparison = Comparison::new(name, "pods");
        let shown = |pods: &Readiness| format!("{} of {}", pods.ready, pods.desired);
        match now.workloads.get(name) {
            None => comparison.compare("exists", &format!("yes, with {} ready", shown(old)), &"no"),
            Some(new) => {
                comparison.conclude(Verdict::Same, "");
                comparison.compare("ready", &shown(old), &shown(new));
                comparison.may_improve &= new.ready != new.desired || new.ready < old.ready;
            }
        }
        all.push(comparison);
    }
    if before.omitted > 0 {
        let mut comparison = Comparison::new("the record", &format!("{} further entries", before.omitted));
        comparison.conclude(Verdict::Unchecked, "they did not fit into the record");
        all.push(comparison);
    }
    all
}

/// `was_served` is true if any target of the object responded in the source.
fn compare_check(comparison: &mut Comparison, old: &Check, new: &Check, was_served: bool, now: &Observed) {
    comparison.compare("address", &old.shown_endpoints(), &new.shown_endpoints());
    match &old.probe {
        Probe::None(reason) => return comparison.conclude(Verdict::Skipped, reason),
        Probe::Tcp | Probe::Dns if old.endpoints.is_empty() => {
            return comparison.conclude(Verdict::Skipped, "it had no address in the source");
        }
        _ if !now.has_probed => return comparison.conclude(Verdict::Skipped, "probes are off"),
        _ if old.endpoints.is_empty() => {
            return comparison.conclude(Verdict::Unchecked, "no object of the source reported its address");
        }
        _ => {}
    }
    let Some(best) = old.best() else {
        return comparison.conclude(Verdict::Unchecked, "it was not probed before the move");
    };
    if !was_served {
        return comparison.conclude(
            Verdict::Unchecked,
            &format!("it did not respond before the move ({best})"),
        );
    }
    if new.answers.len() < new.endpoints.len() {
        comparison.postpone("an address was not probed, because it does not resolve or is a special one");
    }
    for (address, answer) in &new.answers {
        let earlier = old.answers.get(address).map_or(Some(best), Option::as_ref);
        match (earlier, answer) {
            (_, None) => comparison.postpone(&format!("{address} was beyond the limits of the probes")),
            (None | Some(Answer::Silent), _) => {
                comparison.conclude(Verdict::Unchecked, &format!("{address} gave no answer before the move"));
            }
            (Some(earlier), Some(answer)) if earlier == answer => {
                confirm(comparison, address, answer, (old, new), now.evidence)
            }
            (Some(Answer::Http(earlier)), Some(Answer::Http(answer))) => {
                comparison.compare("status", &earlier.status, &answer.status);
                comparison.compare("redirect", &earlier.redirect, &answer.redirect);
                comparison.compare("challenge", &earlier.challenge, &answer.challenge);
                comparison.compare("certificate", &earlier.certificate, &answer.certificate);
            }
            (Some(earlier), Some(answer)) => comparison.compare("answer", earlier, answer),
        }
    }
}

/// Decides whether an answer that equals the recorded one comes from the new cluster.
fn confirm(
    comparison: &mut Comparison,
    address: &SocketAddr,
    answer: &Answer,
    (old, new): (&Check, &Check),
    evidence: Evidence,
) {
    let is_released = match evidence {
        Evidence::None => false,
        Evidence::Finish => old.released.contains(address),
        Evidence::User => true,
    };
    if !answer.is_response() {
        comparison.conclude(Verdict::Skipped, &format!("{answer}, before and now"));
    } else if let Some(service) = new.idle.difference(&old.idle).next() {
        comparison.postpone(&format!(
            "the Service {service} has no ready endpoint here, so the answer may be the source's"
        ));
    } else if is_released || old.endpoints != new.endpoints {
        comparison.conclude(Verdict::Same, "");
    } else {
        comparison.conclude(Verdict::Unchecked, MAY_BE_SOURCE);
    }
}

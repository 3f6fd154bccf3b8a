//! The results of the rows, their comparison with the aims, and the table.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::plan::{Aims, Expect, REACTION_S};

/// Requests must succeed for this long before a client counts as served again.
const STEADY_S: f64 = 5.0;
const BURST_GAP_S: f64 = 2.0;
/// The clients, in the order of the table.
pub(crate) const CLIENTS: [&str; 4] = ["api", "service", "ingress", "loadBalancer"];

/// One request, with its times in seconds after the fault.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub started_s: f64,
    pub ended_s: f64,
    pub error: Option<String>,
}

/// The requests of one client since the fault.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Outage {
    /// Time from the fault to the first answer after the last failure; 0 without a failure, `None` if they go on.
    pub seconds: Option<f64>,
    pub requests: usize,
    pub failed: usize,
    /// The start times of the first and the last request of each burst of failures.
    pub bursts: Vec<(f64, f64)>,
    pub last_error: Option<String>,
}

impl Outage {
    /// Sums up the requests that started between the fault and `until_s`, all of which have ended.
    pub(crate) fn of(requests: &[Request], until_s: f64) -> Self {
        let all = || requests.iter().filter(|it| (0.0..until_s).contains(&it.started_s));
        let failed = || all().filter(|it| it.error.is_some());
        let last = failed().max_by(|a, b| a.started_s.total_cmp(&b.started_s));
        let seconds = match last {
            None => all().next().map(|_| 0.0),
            Some(last) if last.started_s + STEADY_S > until_s => None,
            Some(last) => {
                let later = all().filter(|it| it.started_s > last.started_s);
                later.map(|it| it.ended_s).reduce(f64::min)
            }
        };
        let (mut times, mut bursts) = (Vec::from_iter(failed().map(|it| it.started_s)), Vec::new());
        times.sort_by(f64::total_cmp);
        for burst in times.chunk_by(|a, b| b - a <= BURST_GAP_S) {
            bursts.push((burst[0], burst[burst.len() - 1]));
        }
        Self {
            bursts,
            seconds,
            requests: all().count(),
            failed: failed().count(),
            last_error: last.and_then(|last| last.error.clone()),
        }
    }
}

/// The results of one row. Times are in seconds after the fault.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row {
    pub fault: String,
    pub victim: String,
    pub encryption: String,
    /// The reason why the row has no results.
    pub error: Option<String>,
    pub watched_s: f64,
    pub clients: BTreeMap<String, Outage>,
    /// The first time at which `status` named the cause, and the alarm or state.
    pub named: Option<(f64, String)>,
    /// The time at which a replacement was Ready. Where no pod may move, the time at which one began to.
    pub pod_replaced_s: Option<f64>,
    /// The same for a voter.
    pub voter_replaced_s: Option<f64>,
    /// The pods that were evicted from other machines.
    pub wrongly_evicted: Vec<String>,
    /// The time and message of the first alarm of each kind.
    pub alarms: BTreeMap<String, (f64, String)>,
    /// The results that missed their aim.
    pub missed: Vec<String>,
    /// Directory of the members' logs, which are kept after a miss.
    pub logs: Option<String>,
}

impl Row {
    fn reactions(&self, aims: &Aims) -> [(&'static str, Option<f64>, Expect); 3] {
        let named = if aims.causes.is_empty() {
            Expect::Either
        } else {
            Expect::Soon
        };
        [
            ("named", self.named.as_ref().map(|(at_s, _)| *at_s), named),
            ("pod", self.pod_replaced_s, aims.pod),
            ("voter", self.voter_replaced_s, aims.voter),
        ]
    }

    /// Returns true once every expected reaction has happened, and the clients have been served since.
    pub(crate) fn is_complete(&self, aims: &Aims) -> bool {
        // A control is watched until a wrong reaction would have come, and any other row beyond the clients' aim.
        let least_s = if aims.pod == Expect::Never {
            Some(REACTION_S)
        } else {
            aims.outage_s
        };
        let is_past = |at_s: Option<f64>| at_s.is_some_and(|at_s| at_s + STEADY_S <= self.watched_s);
        let mut reactions = self.reactions(aims).into_iter();
        is_past(least_s)
            && reactions.all(|(_, at_s, aim)| aim != Expect::Soon || is_past(at_s))
            && self.clients.values().all(|outage| outage.seconds.is_some())
    }

    /// Fills in [`Self::missed`].
    pub(crate) fn compare(&mut self, aims: &Aims) {
        let exceeds = |at_s: Option<f64>, aim_s: f64| at_s.is_none_or(|at_s| at_s > aim_s);
        let is_late = |outage: &Outage| aims.outage_s.is_some_and(|aim_s| exceeds(outage.seconds, aim_s));
        let clients = self.clients.iter().map(|(name, it)| (name.as_str(), is_late(it)));
        let reactions = self.reactions(aims).map(|(name, at_s, aim)| match aim {
            Expect::Soon => (name, exceeds(at_s, REACTION_S)),
            Expect::Never => (name, at_s.is_some()),
            Expect::Either => (name, false),
        });
        let others = ("otherPods", !self.wrongly_evicted.is_empty());
        let missed = clients.chain(reactions).chain([others]).filter(|(_, is)| *is);
        self.missed = missed.map(|(name, _)| name.to_owned()).collect();
    }

    /// Returns true if the row was measured, and met all aims.
    pub(crate) fn is_kept(&self) -> bool {
        self.error.is_none() && self.missed.is_empty()
    }

    /// Returns the row's cells in the table.
    pub(crate) fn cells(&self) -> Vec<String> {
        let never = format!(">{:.0}", self.watched_s);
        let client = |name: &str| match self.clients.get(name) {
            None => "-".to_owned(),
            Some(outage) if outage.failed == 0 && outage.seconds.is_some() => "0".to_owned(),
            Some(outage) => {
                let time = outage.seconds.map_or(never.clone(), |time| format!("{time:.1}"));
                format!("{time} ({:.1}%)", 100.0 * outage.failed as f64 / outage.requests as f64)
            }
        };
        let reaction = |name: &str, text: Option<String>| match self.missed.iter().any(|it| it == name) {
            true => text.unwrap_or(never.clone()),
            false => text.unwrap_or("-".to_owned()),
        };
        let time = |at_s: Option<f64>| at_s.map(|at_s| format!("{at_s:.1}"));
        let mut cells = vec![self.fault.clone(), self.victim.clone(), self.encryption.clone()];
        cells.extend(CLIENTS.map(client));
        cells.extend([
            reaction(
                "named",
                self.named.as_ref().map(|(at_s, name)| format!("{at_s:.1} {name}")),
            ),
            reaction("pod", time(self.pod_replaced_s)),
            reaction("voter", time(self.voter_replaced_s)),
            match (&self.error, self.missed.is_empty()) {
                (Some(_), _) => "NOT MEASURED".to_owned(),
                (None, false) => format!("MISSED: {}", self.missed.join(", ")),
                (None, true) => "met".to_owned(),
            },
        ]);
        cells
    }
}

/// All rows.
#[derive(Serialize)]
pub(crate) struct Matrix {
    pub cpus: usize,
    pub jobs: u8,
    pub rows: Vec<Row>,
}

impl fmt::Display for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let head = "Fault,Victim,Encryption,API,Service,Ingress,LoadBalancer,Named,Pod replaced,Voter replaced,Aims";
        let mut lines = vec![Vec::from_iter(head.split(',').map(str::to_owned))];
        lines.extend(self.rows.iter().map(Row::cells));
        let width = |column: usize| lines.iter().map(|cells| cells[column].len()).max().unwrap_or(0);
        let (cpus, jobs) = (self.cpus, self.jobs);
        writeln!(
            f,
            "{cpus} CPUs, {jobs} at once. Seconds after the fault, and the share of failed requests"
        )?;
        for cells in &lines {
            let padded = cells
                .iter()
                .enumerate()
                .map(|(at, cell)| format!("{cell:0$}", width(at)));
            writeln!(f, "{}", Vec::from_iter(padded).join("  ").trim_end())?;
        }
        // An alarm is remarkable where no cause was named.
        for row in self.rows.iter().filter(|row| row.named.is_none()) {
            let name = format!("{}, {}, {}", row.fault, row.victim, row.encryption);
            for (kind, (at_s, message)) in &row.alarms {
                writeln!(f, "{name}: {kind} after {at_s:.0} s: {message}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Case, Encryption, Fault, Victim};
    use super::*;

    fn outage(failures: std::ops::Range<i32>) -> Outage {
        let request = |at: i32| Request {
            started_s: at.into(),
            ended_s: f64::from(at) + 0.5,
            error: failures.contains(&at).then(|| "refused".to_owned()),
        };
        Outage::of(&Vec::from_iter((-3..25).map(request)), 20.0)
    }

    fn aims(fault: Fault) -> Aims {
        let (victim, encryption) = (Victim::Leader, Encryption::Off);
        Case {
            fault,
            victim,
            encryption,
        }
        .aims()
    }

    #[test]
    fn outage_lasts_until_requests_succeed_steadily() {
        assert_eq!(outage(-2..0).seconds, Some(0.0));
        let short = outage(1..4);
        assert_eq!((short.seconds, short.failed, short.requests), (Some(4.5), 3, 20));
        assert_eq!(short.bursts, [(1.0, 3.0)]);
        assert_eq!(outage(17..18).seconds, None);
        assert_eq!(Outage::of(&[], 20.0).seconds, None);
    }

    #[test]
    fn late_absent_and_unwanted_reactions_miss_their_aims() {
        let mut row = Row {
            watched_s: 40.0,
            clients: [("service".to_owned(), outage(0..4))].into(),
            named: Some((2.0, "dead".to_owned())),
            pod_replaced_s: Some(31.0),
            ..Row::default()
        };
        row.compare(&aims(Fault::Death));
        assert_eq!(row.missed, ["service", "pod", "voter"]);
        assert_eq!(row.cells()[4..10], ["4.5 (20.0%)", "-", "-", "2.0 dead", "31.0", ">40"]);
        assert!(!row.is_complete(&aims(Fault::Death)));
        row.voter_replaced_s = Some(5.0);
        assert!(row.is_complete(&aims(Fault::Death)));
        row.compare(&aims(Fault::Restart));
        assert_eq!(row.missed, ["pod", "voter"]);
    }
}

//! Link reports: each member gossips its links that are relayed, slow, or end at an address that the peer does not
//! announce, and any findings about its health. On one healthy LAN, all reports are empty.
//!
//! A report travels as extra fields of the announcement, which older releases pass on and ignore.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::links::{FAST_RTT_MS, Link};
use revoada_core::{MemberId, health};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{Announcement, SMALL_CLUSTER_MAX};

/// Maximum number of links in a report, which keeps it below half of a gossip value.
const LINKS_MAX: usize = 32;

/// Maximum number of host names in a report.
pub(crate) const NAMES_MAX: usize = 2;

/// A round trip is reported again once it has differed by a quarter for this long.
const SETTLE_MS: u64 = 10_000;

/// Further wait for each member beyond a small cluster. Every member verifies each report, and load lengthens all round
/// trips at once, so the whole cluster should send only about one report in this time.
const PAUSE_PER_MEMBER_MS: u64 = 1_000;

/// One link of the reporting member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportedLink {
    #[serde(flatten)]
    pub link: Link,
    /// The peer's address on a direct link, if the peer does not announce it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
}

/// The report of one member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Report {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<MemberId, ReportedLink>,
    /// The member's own mesh port by host name, as `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mesh_names: Vec<String>,
    /// The member's findings about its own health.
    #[serde(skip_serializing_if = "health::Report::is_empty")]
    pub health: health::Report,
}

#[derive(Serialize)]
struct Published<'a> {
    #[serde(flatten)]
    announcement: &'a Announcement,
    #[serde(flatten)]
    report: &'a Report,
}

/// This member's report, and those that it has received.
#[derive(Default)]
pub(crate) struct LinkReports {
    pub own: Mutex<Report>,
    received: Mutex<BTreeMap<MemberId, Arc<Report>>>,
    /// The valid host names in the received reports.
    pub names: watch::Sender<BTreeMap<MemberId, Vec<String>>>,
}

impl LinkReports {
    /// Returns the reports that are not empty, including this member's.
    pub(crate) fn all(&self) -> BTreeMap<MemberId, Arc<Report>> {
        self.received.lock().clone()
    }

    /// Returns whether any report has a relayed link.
    pub(crate) fn has_relayed(&self) -> bool {
        let received = self.received.lock();
        let mut links = received.values().flat_map(|report| report.links.values());
        links.any(|reported| reported.link.via.is_some())
    }

    pub(super) fn encode(&self, announcement: &Announcement) -> String {
        let report = &*self.own.lock();
        super::encode(&Published { announcement, report })
    }

    pub(super) fn receive<'a>(&self, reports: impl Iterator<Item = (&'a MemberId, &'a Arc<Report>)>) {
        let filled = reports.filter(|(_, report)| ***report != Report::default());
        let received: BTreeMap<_, _> = filled.map(|(id, report)| (*id, Arc::clone(report))).collect();
        let mut names: BTreeMap<MemberId, Vec<String>> = BTreeMap::new();
        for (id, report) in &received {
            let announced = report.mesh_names.iter().take(NAMES_MAX);
            for name in announced.filter(|name| revoada_core::ticket::is_host_port(name)) {
                names.entry(*id).or_default().push(name.clone());
            }
        }
        *self.received.lock() = received;
        self.names
            .send_if_modified(|known| std::mem::replace(known, names) != *known);
    }
}

#[derive(Default)]
struct Tracked {
    reported: ReportedLink,
    /// Start of the time in which the round trip has differed, and its lowest value since.
    differs: Option<(u64, u64)>,
}

/// Turns measurements into links that rarely change. A link keeps its last state while it is down.
#[derive(Default)]
pub(crate) struct LinkTracker {
    links: BTreeMap<MemberId, Tracked>,
    /// Least time between two reports of new round trips, by the cluster's size at the last report.
    pause_ms: u64,
    /// Last time that a new round trip counted.
    changed_ms: u64,
}

impl LinkTracker {
    /// Records a measurement. A new path counts at once, and a new round trip after [`SETTLE_MS`] and the pause.
    pub(crate) fn observe(&mut self, peer: MemberId, measured: ReportedLink, now_ms: u64) {
        let Tracked { reported, differs } = self.links.entry(peer).or_default();
        let Link { via, rtt_ms } = measured.link;
        #[cfg(feature = "mutations")]
        let via = via.filter(|_| !sim_mutation::is("ignore-relays"));
        reported.address = measured.address;
        if via != reported.link.via {
            (reported.link, *differs) = (
                Link {
                    via,
                    rtt_ms: slow_or_zero(rtt_ms),
                },
                None,
            );
        }
        let [old_ms, new_ms] = [reported.link.rtt_ms, rtt_ms].map(|ms| ms.max(FAST_RTT_MS));
        let has_recovered = reported.link.rtt_ms > 0 && rtt_ms < FAST_RTT_MS / 2;
        if old_ms.abs_diff(new_ms) <= old_ms / 4 && !has_recovered {
            *differs = None;
            return;
        }
        let (since_ms, lowest_ms) = differs.get_or_insert((now_ms, rtt_ms));
        *lowest_ms = rtt_ms.min(*lowest_ms);
        let may_change = now_ms == self.changed_ms || now_ms - self.changed_ms >= self.pause_ms;
        if may_change && now_ms - *since_ms >= SETTLE_MS + self.pause_ms {
            self.changed_ms = now_ms;
            (reported.link.rtt_ms, *differs) = (slow_or_zero(*lowest_ms), None);
        }
    }

    /// Returns the links to report, and forgets other peers than `members`. Earlier members have priority.
    pub(crate) fn report(&mut self, members: &[MemberId]) -> BTreeMap<MemberId, ReportedLink> {
        self.pause_ms = PAUSE_PER_MEMBER_MS * members.len().saturating_sub(SMALL_CLUSTER_MAX) as u64;
        if self.links.len() >= members.len() {
            self.links.retain(|id, _| members.contains(id));
        }
        let links = members
            .iter()
            .filter_map(|id| Some((*id, self.links.get(id)?.reported)));
        let unusual = links.filter(|(_, link)| *link != ReportedLink::default());
        unusual.take(LINKS_MAX).collect()
    }
}

fn slow_or_zero(rtt_ms: u64) -> u64 {
    if rtt_ms > FAST_RTT_MS { rtt_ms } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: MemberId = MemberId([1; 32]);

    fn measured(via: Option<MemberId>, rtt_ms: u64) -> ReportedLink {
        ReportedLink {
            link: Link { via, rtt_ms },
            address: None,
        }
    }

    #[test]
    fn only_a_new_path_or_a_lasting_change_of_the_round_trip_is_reported() {
        let (mut tracker, mut now_ms) = (LinkTracker::default(), 0);
        let mut after = |via, rtts_ms: &[u64]| {
            for rtt_ms in rtts_ms {
                now_ms += SETTLE_MS / 2;
                tracker.observe(PEER, measured(via, *rtt_ms), now_ms);
            }
            tracker.report(&[PEER]).remove(&PEER)
        };
        assert_eq!(after(None, &[1, 400, 300, 2, 500, 19]), None);
        assert_eq!(after(None, &[90, 80, 400]), Some(measured(None, 80)));
        assert_eq!(after(None, &[95, 70, 99, 65]), Some(measured(None, 80)));
        assert_eq!(after(Some(PEER), &[2]), Some(measured(Some(PEER), 0)));
        assert_eq!(after(None, &[22]), Some(measured(None, 22)));
        assert_eq!(after(None, &[1, 1, 1]), None);
    }

    #[test]
    fn large_cluster_reports_round_trips_rarely_and_paths_at_once() {
        let members = Vec::from_iter((0..116).map(|n| MemberId([n; 32])));
        let (mut tracker, mut changes) = (LinkTracker::default(), Vec::new());
        let mut last = tracker.report(&members);
        for second in (0..400).step_by(2) {
            // Seven links become slow, 20 s apart. Then the first moves to a relay.
            for (id, slow_from) in members.iter().zip((0..=120).step_by(20)) {
                let via = (slow_from == 0 && second >= 320).then_some(PEER);
                let rtt_ms = if second >= slow_from { 90 } else { 1 };
                tracker.observe(*id, measured(via, rtt_ms), second * 1_000);
            }
            if std::mem::replace(&mut last, tracker.report(&members)) != last {
                changes.push((second, last.len()));
            }
        }
        assert_eq!(changes, [(110, 1), (210, 6), (310, 7), (320, 7)]);
    }

    #[test]
    fn only_a_change_of_the_valid_names_wakes_their_watchers() {
        let reports = LinkReports::default();
        let mut names = reports.names.subscribe();
        let wakes = |name: &str| {
            let report = Arc::new(Report {
                mesh_names: vec![name.to_owned()],
                ..Report::default()
            });
            reports.receive([(&PEER, &report)].into_iter());
            names.borrow_and_update().has_changed()
        };
        assert_eq!(
            ["no port", "a:1", "a:1", "b:1", ""].map(wakes),
            [false, true, false, true, true]
        );
    }

    #[test]
    fn announcement_with_the_largest_report_stays_small_and_readable() {
        let announcement = Announcement {
            name: "n1".into(),
            ..Announcement::default()
        };
        let (reports, mut tracker) = (LinkReports::default(), LinkTracker::default());
        assert_eq!(reports.encode(&announcement), super::super::encode(&announcement));
        let members = Vec::from_iter((0..250).map(|n| MemberId([n; 32])));
        for id in &members {
            tracker.observe(*id, measured(Some(PEER), 10_000), 0);
        }
        reports.own.lock().links = tracker.report(&members);
        let json = reports.encode(&announcement);
        assert!(json.len() < super::super::VALUE_BYTES_MAX / 2);
        assert_eq!(serde_json::from_str::<Announcement>(&json).unwrap(), announcement);
        assert_eq!(serde_json::from_str::<Report>(&json).unwrap(), *reports.own.lock());
    }
}

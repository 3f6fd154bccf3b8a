//! The choice of the members that back up claims and check repositories, by the schedule in the settings. It does no I/O.

use engenho_apimachinery::nodes::FAKE_LABEL;
use engenho_volume_api::backups::{NODE_ANNOTATION, VolumeBackup};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::notice::Notice;
use crate::orders::{Chore, Order, Receipt};

/// The annotation of a member without a container runtime, and the label of a simulated Node. Both kinds of Node are
/// Ready, but have no backup service.
const NO_RUNTIME: &str = "engenho.io/no-runtime";

/// A check that is still due is repeated this often in a period.
const CHECK_ATTEMPTS: u64 = 24;
/// Longest delay of a prune. A longer one means that the clock was set back.
const PRUNE_DELAY_MS_MAX: u64 = 25 * 3_600_000;

/// A member, as its Node describes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peer {
    pub name: String,
    /// Whether it can make backups and run checks now.
    pub is_ready: bool,
    pub notice: Notice,
    pub records: Vec<VolumeBackup>,
}

impl Peer {
    pub(crate) fn of(node: &Node) -> Self {
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let records = node.annotations().get(NODE_ANNOTATION);
        let has_service = !node.annotations().contains_key(NO_RUNTIME) && !node.labels().contains_key(FAKE_LABEL);
        Self {
            name: node.name_any(),
            is_ready: has_service && conditions.any(|one| one.type_ == "Ready" && one.status == "True"),
            notice: Notice::of(node),
            records: records
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
        }
    }

    /// An older release shows its schedule only in its records.
    fn has_schedule(&self) -> bool {
        self.notice.repository.is_some() || self.records.iter().any(|record| record.interval_seconds > 0)
    }

    pub(crate) fn takes_orders(&self) -> bool {
        self.notice.orders.is_some()
    }

    /// Returns the member's result of an order, once it has one.
    pub(crate) fn receipt(&self, order: &Order) -> Option<&Receipt> {
        let receipt = self.notice.orders.as_ref()?.receipt.as_ref();
        receipt.filter(|receipt| receipt.id == order.id)
    }

    /// Returns the member's value of the setting `backup`.
    pub(crate) fn destination(&self) -> Option<&String> {
        self.notice.orders.as_ref()?.destination.as_ref()
    }

    /// Returns the location of the member's repository, or an empty one.
    pub(crate) fn location(&self) -> &str {
        let repository = self.notice.repository.as_ref().map(|identity| &identity.location);
        self.destination().or(repository).map_or("", String::as_str)
    }

    /// Returns the interval of the member's schedule, if it has one.
    pub(crate) fn interval_seconds(&self) -> Option<u64> {
        let of_records = self.records.iter().map(|record| record.interval_seconds).max();
        let interval = match self.notice.interval_seconds {
            0 => of_records?,
            interval => interval,
        };
        (interval > 0).then_some(interval)
    }

    /// Returns whether it runs an older release, whose schedule has used a repository at an unknown location.
    pub(crate) fn has_unnamed_repository(&self) -> bool {
        let is_used = |record: &VolumeBackup| record.interval_seconds > 0 && record.last.is_some();
        self.notice.repository.is_none() && self.records.iter().any(is_used)
    }
}

/// Returns the member that makes a claim's scheduled backups.
///
/// `holders` are the nodes with a current copy, best first. The first does it if it has a schedule, or else a later one
/// that has been in charge before. Members of 0.4.0 follow the same rule. Failing that, any that takes orders does.
pub(crate) fn scheduled_node<'a>(claim: &str, holders: &[&str], peers: &'a [Peer]) -> Option<&'a Peer> {
    let mut ready = holders.iter().enumerate().filter_map(|(rank, name)| {
        let peer = peers.iter().find(|peer| peer.is_ready && peer.name == *name)?;
        Some((rank, peer))
    });
    let usual = ready.clone().find(|(rank, peer)| {
        let goes_on = || peer.notice.repository.is_some() && peer.records.iter().any(|record| record.claim == claim);
        *rank == 0 && peer.has_schedule() || goes_on()
    });
    Some(usual.or_else(|| ready.find(|(_, peer)| peer.takes_orders()))?.1)
}

/// Returns the check or prune that a member is to run now. `checked_ms` is the end of its latest check.
pub(crate) fn upkeep(peer: &Peer, peers: &[Peer], checked_ms: u64, now_ms: u64) -> Option<Chore> {
    let orders = peer.notice.orders.as_ref()?;
    let has_rested =
        |period_ms: &u64| now_ms.abs_diff(checked_ms) >= (period_ms / CHECK_ATTEMPTS).clamp(2_000, 3_600_000);
    let period_ms = orders.check_interval_ms.filter(has_rested);
    let check = period_ms.and_then(|period_ms| due_check(&peer.name, peers, period_ms, now_ms));
    let prune = orders
        .prune_ms
        .filter(|due_ms| !(now_ms + 1..=now_ms + PRUNE_DELAY_MS_MAX).contains(due_ms));
    check.map(Chore::Check).or(prune.map(|_| Chore::Prune))
}

/// Returns the members that have used the same repository as `own`, which is one of them unless there are none.
pub(super) fn sharing<'a>(own: &str, peers: &'a [Peer]) -> Vec<&'a Peer> {
    let id_of = |peer: &'a Peer| Some(peer.notice.repository.as_ref()?.id.as_str()).filter(|id| !id.is_empty());
    let id = peers.iter().find(|peer| peer.name == own).and_then(id_of);
    peers.iter().filter(|peer| id.is_some() && id_of(peer) == id).collect()
}

/// Returns the part that was read last, if `own` is to check its repository now.
fn due_check(own: &str, peers: &[Peer], period_ms: u64, now_ms: u64) -> Option<u32> {
    let sharing = sharing(own, peers);
    let notice = &sharing.iter().find(|peer| peer.name == own)?.notice;
    let checks = sharing.iter().filter_map(|peer| peer.notice.check.as_ref());
    let latest = checks
        .filter(|check| (1..=now_ms).contains(&check.time_ms))
        .max_by_key(|check| check.time_ms);
    let last_ms = latest.map_or(notice.repository.as_ref()?.since_ms, |check| check.time_ms);
    let waited_ms = now_ms.abs_diff(last_ms);
    let has_failed = |peer: &Peer| peer.notice.check.as_ref().is_some_and(|check| check.error.is_some());
    let able = sharing
        .iter()
        .filter(|peer| peer.is_ready && peer.notice.check.is_some() && !has_failed(peer));
    let is_first = able.map(|peer| peer.name.as_str()).min() == Some(own);
    // Only a member's own check takes back its alarm.
    let own_check = notice.check.clone().unwrap_or_default();
    let has_alarm =
        own_check.error.is_some() || notice.damage.is_some() && now_ms.abs_diff(own_check.time_ms) >= period_ms;
    (has_alarm || is_first && waited_ms >= period_ms || waited_ms / 2 >= period_ms)
        .then(|| latest.map_or(0, |check| check.part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;
    use crate::notice::Check;

    #[test]
    fn ready_node_that_runs_no_pods_gets_no_work() {
        let is_ready = |metadata: serde_json::Value| {
            let status = serde_json::json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let node = serde_json::json!({"metadata": metadata, "status": status});
            Peer::of(&serde_json::from_value(node).unwrap()).is_ready
        };
        assert!(is_ready(serde_json::json!({"name": "n1"})));
        assert!(!is_ready(
            serde_json::json!({"annotations": {NO_RUNTIME: "no runtime"}})
        ));
        assert!(!is_ready(serde_json::json!({"labels": {FAKE_LABEL: "true"}})));
    }

    #[test]
    fn best_holder_with_a_schedule_backs_up() {
        let peer = |name: &str, is_ready, has_notice: bool, interval_seconds: Option<u64>| Peer {
            name: name.to_owned(),
            is_ready,
            notice: Notice {
                repository: has_notice.then(Identity::default),
                ..Notice::default()
            },
            records: Vec::from_iter(interval_seconds.map(|interval_seconds| VolumeBackup {
                claim: "shop/data".into(),
                interval_seconds,
                ..VolumeBackup::default()
            })),
        };
        let mut peers = [
            peer("plain", true, false, None),
            peer("dead", false, true, Some(8)),
            peer("fresh", true, true, None),
            peer("former", true, true, Some(0)),
            peer("old", true, false, Some(8)),
        ];
        for (holders, expected) in [
            (["fresh", "former"], Some("fresh")),
            (["old", "former"], Some("old")),
            (["plain", "former"], Some("former")),
            (["dead", "former"], Some("former")),
            (["plain", "fresh"], None),
            (["plain", "old"], None),
        ] {
            assert_eq!(
                scheduled_node("shop/data", &holders, &peers).map(|peer| peer.name.as_str()),
                expected,
                "{holders:?}"
            );
        }
        peers[2].notice.orders = Some(Default::default());
        for (holders, expected) in [
            (["dead", "fresh", "old"], "fresh"),
            (["dead", "fresh", "former"], "former"),
        ] {
            assert_eq!(scheduled_node("shop/data", &holders, &peers).unwrap().name, expected);
        }
    }

    #[test]
    fn first_able_member_checks_and_another_goes_on_from_its_part() {
        let peer = |name: &str, id: &str| {
            let mut peer = Peer {
                name: name.to_owned(),
                is_ready: true,
                ..Peer::default()
            };
            peer.notice.check = Some(Check::default());
            peer.notice.repository = Some(Identity {
                id: id.to_owned(),
                ..Identity::default()
            });
            peer
        };
        let mut peers = [peer("a", "x"), peer("b", "x"), peer("c", "y"), peer("d", "")];
        let all = |peers: &[Peer], now_ms| ["a", "b", "c", "d"].map(|name| due_check(name, peers, 100, now_ms));
        assert_eq!(all(&peers, 99), [None; 4]);
        assert_eq!(all(&peers, 100), [Some(0), None, Some(0), None]);
        peers[0].notice.check = Some(Check {
            time_ms: 100,
            part: 3,
            error: None,
        });
        assert_eq!(all(&peers, 199)[..2], [None, None]);
        peers[0].is_ready = false;
        assert_eq!(all(&peers, 200)[1], Some(3));
    }
}

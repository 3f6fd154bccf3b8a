//! The choice of the member that makes a claim's scheduled backups. It does no I/O.

use engenho_volume_api::backups::{NODE_ANNOTATION, VolumeBackup};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::notice::Notice;

/// The annotation of a member without a container runtime, and the label of a simulated Node. Both kinds of Node are
/// Ready, but have no backup service.
const NO_RUNTIME: &str = "engenho.io/no-runtime";
const FAKE: &str = "engenho.io/fake";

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
        let has_service = !node.annotations().contains_key(NO_RUNTIME) && !node.labels().contains_key(FAKE);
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

/// Returns the member whose schedule backs up a claim, or `None` if there is none.
///
/// `holders` are the nodes with a current copy, best first. The first does it if it has a schedule. Otherwise a later
/// one goes on if it has been in charge before, because only such a member knows whether the claim has opted out. If
/// the holders are not known, any member that lists the claim as scheduled counts.
pub(crate) fn scheduled_node<'a>(claim: &str, holders: Option<&[&str]>, peers: &'a [Peer]) -> Option<&'a str> {
    let record = |peer: &'a Peer| peer.records.iter().find(|record| record.claim == claim);
    let mut ready = peers.iter().filter(|peer| peer.is_ready);
    let found = match holders {
        None => ready.find(|peer| record(peer).is_some_and(|record| record.interval_seconds > 0)),
        Some(holders) => holders.iter().enumerate().find_map(|(rank, name)| {
            let peer = ready.clone().find(|peer| peer.name == *name)?;
            let goes_on = peer.notice.repository.is_some() && record(peer).is_some();
            (goes_on || rank == 0 && peer.has_schedule()).then_some(peer)
        }),
    };
    found.map(|peer| peer.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;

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
        assert!(!is_ready(serde_json::json!({"labels": {FAKE: "true"}})));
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
        let peers = [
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
                scheduled_node("shop/data", Some(&holders), &peers),
                expected,
                "{holders:?}"
            );
        }
        assert_eq!(scheduled_node("shop/data", None, &peers), Some("old"));
        assert_eq!(scheduled_node("shop/data", None, &peers[..4]), None);
    }
}

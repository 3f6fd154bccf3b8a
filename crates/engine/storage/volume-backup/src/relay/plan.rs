//! The backups that a node may see, read, make and delete. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_mounts::local_path::{directory_of, is_on};
use engenho_restic::Snapshot;
use engenho_restic::relay::{Right, Scope};
use engenho_volume_api::Volume;
use engenho_volume_api::local_path::shared_node;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use serde::{Deserialize, Serialize};

use crate::catalog::{self, Backup, Named, Source};
use crate::task::Choice;

/// Time by which a node's clock may be ahead.
const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;

/// A control member's decision on a node's request.
#[derive(Serialize, Deserialize)]
pub(crate) enum Permit {
    /// One backup of a volume that the node holds, with its retention.
    Backup {
        /// Its generation is empty.
        source: Box<Source>,
        /// The UIDs of the claim, and of those that had its data.
        line: Vec<String>,
        /// The tags of a Backup object; `None` for the schedule or a command.
        object_tags: Option<Vec<String>>,
    },
    /// The backups that a Restore of this cluster may choose.
    Restore(String, Choice),
    /// All backups of claims, for an administrator's restore. Recovery points and images are none.
    ReadAll,
}

/// Returns whether a member has the data of a volume. It goes by the name, because a node can change its own labels.
pub(super) fn holds(name: &str, volume: &PersistentVolume, replicated: Option<&Volume>) -> bool {
    if let Some(replicated) = replicated {
        return replicated.in_sync_nodes().contains(&name);
    }
    let mut node = Node::default();
    node.metadata.labels = Some(BTreeMap::from([("kubernetes.io/hostname".to_owned(), name.to_owned())]));
    directory_of(volume).is_some() && (is_on(volume, &node) || shared_node(volume) == Some(name))
}

/// A permit, with the state of its repository.
pub(super) struct Limits {
    pub permit: Permit,
    pub room_bytes: u64,
    /// The version that follows those of the claim's backups.
    pub next_version: u64,
    /// The backups that recovery points need, which no node may delete.
    pub named: Named,
    pub now_ms: fn() -> u64,
}

impl Scope for Limits {
    fn right(&self, snapshot: &Snapshot) -> Right {
        let Some(backup) = Backup::of(snapshot) else {
            return Right::None;
        };
        let found = &backup.source;
        match &self.permit {
            Permit::ReadAll => Right::Read,
            Permit::Restore(_, choice) if found.claim != choice.source => Right::None,
            Permit::Restore(cluster, choice) if choice.permits(cluster, &backup, catalog::namespace_uid(snapshot)) => {
                Right::Read
            }
            Permit::Restore(..) => Right::List,
            Permit::Backup { source, .. } if found.claim != source.claim => Right::None,
            // The backups of a namesake decide the next version, but their data is another's.
            Permit::Backup { source, line, .. } if found.cluster != source.cluster || !found.is_of(line) => Right::List,
            Permit::Backup {
                source, object_tags, ..
            } => {
                let mut tags = object_tags.iter().flatten();
                let schedule = tags.find_map(|tag| tag.strip_prefix(catalog::SCHEDULE));
                let has_retention = object_tags.is_none() || schedule.is_some();
                let is_of_schedule = backup.scheduled && catalog::schedule_of(snapshot) == schedule;
                if has_retention && is_of_schedule && found.volume == source.volume && !self.named.contains(&backup.id)
                {
                    Right::Forget
                } else {
                    Right::Read
                }
            }
        }
    }

    fn room(&self) -> Option<u64> {
        matches!(self.permit, Permit::Backup { .. }).then_some(self.room_bytes)
    }

    fn accepts(&self, snapshot: &Snapshot) -> bool {
        let Permit::Backup {
            source, object_tags, ..
        } = &self.permit
        else {
            return false;
        };
        let Some(backup) = Backup::of(snapshot) else {
            return false;
        };
        let own = Source {
            generation: backup.source.generation.clone(),
            ..Source::clone(source)
        };
        let mut tags = BTreeSet::from_iter(own.tags(backup.scheduled && object_tags.is_none()));
        tags.insert(format!("{}{}", catalog::VERSION, backup.rank()));
        tags.extend(object_tags.iter().flatten().cloned());
        // A backup from the future would pass for the newest after the claim has left the node.
        let horizon_ms = (self.now_ms)() + CLOCK_SKEW_MS_MAX;
        tags == BTreeSet::from_iter(snapshot.tags.iter().cloned())
            && snapshot.host == own.node
            && snapshot.paths == [format!("/{}", own.claim)]
            && backup.time_ms <= horizon_ms
            && backup.rank() <= self.next_version.max(horizon_ms)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::tests::{snapshot, source};
    use crate::task::Incarnation;

    fn limits(permit: Permit) -> Limits {
        Limits {
            permit,
            room_bytes: 7,
            next_version: 0,
            named: Named::default(),
            now_ms: || 0,
        }
    }

    fn for_backup(object_tags: Option<&str>) -> Limits {
        limits(Permit::Backup {
            source: Box::new(source()),
            line: vec!["u".to_owned()],
            object_tags: object_tags.map(|tag| vec![tag.to_owned()]),
        })
    }

    #[test]
    fn backup_reads_only_its_line_and_deletes_only_within_its_schedule() {
        for (object_tag, tag, expected) in [
            (None, "", Right::Forget),
            (None, "scheduled=false", Right::Read),
            (None, "volume=earlier", Right::Read),
            (None, "schedule=daily", Right::Read),
            (Some("schedule=daily"), "schedule=daily", Right::Forget),
            (Some("schedule=daily"), "", Right::Read),
            (Some("namespace-uid=n"), "", Right::Read),
            (None, "cluster=other", Right::List),
            (None, "claim=bank/data", Right::None),
        ] {
            assert_eq!(for_backup(object_tag).right(&snapshot(1, 1, tag)), expected, "{tag}");
        }
        let named = Limits {
            named: Named::of(&[snapshot(2, 1, &catalog::names_tag("1"))]),
            ..for_backup(None)
        };
        assert_eq!(named.right(&snapshot(1, 1, "")), Right::Read);
        let mut namesake = snapshot(1, 1, "line=other");
        namesake.tags.insert(0, "claim-uid=other".to_owned());
        assert_eq!(for_backup(None).right(&namesake), Right::List);
    }

    #[test]
    fn restore_reads_only_what_it_may_choose_and_writes_nothing() {
        let choice = Choice {
            source: source().claim,
            line: Vec::new(),
            snapshot: Some("1".to_owned()),
            allows_other_clusters: false,
            namespace: Some(Incarnation::default()),
        };
        let limits = limits(Permit::Restore("c".to_owned(), choice));
        for (id, tag, expected) in [
            (1, "", Right::Read),
            (2, "", Right::List),
            (1, "cluster=other", Right::List),
            (1, "namespace-uid=earlier", Right::List),
            (1, "claim=bank/data", Right::None),
        ] {
            assert_eq!(limits.right(&snapshot(id, 1, tag)), expected, "{tag}");
        }
        assert_eq!(limits.room(), None);
    }

    #[test]
    fn widest_permit_sees_no_recovery_point_or_image() {
        let limits = limits(Permit::ReadAll);
        assert_eq!(limits.right(&snapshot(1, 1, "")), Right::Read);
        for tag in ["engenho-point", "engenho-image=key"] {
            let mut other = snapshot(1, 1, "");
            other.tags = vec![tag.to_owned(), "cluster=c".to_owned()];
            assert_eq!(limits.right(&other), Right::None, "{tag}");
        }
    }

    #[test]
    fn new_backup_must_have_exactly_the_labels_of_its_volume() {
        let accepts = |change: fn(&mut Snapshot)| {
            let mut new = snapshot(1, 1, "version=5");
            new.paths = vec!["/shop/data".to_owned()];
            change(&mut new);
            for_backup(None).accepts(&new)
        };
        assert!(accepts(|_| ()));
        assert!(!accepts(|new| new.tags.push("claim=bank/data".to_owned())));
        assert!(!accepts(|new| new.tags.push("schedule=daily".to_owned())));
        assert!(!accepts(|new| new.tags[0] = "version=99999999999".to_owned()));
        assert!(!accepts(|new| new.host = "n2".to_owned()));
        assert!(!accepts(|new| new.paths = vec!["/bank/data".to_owned()]));
        assert!(!accepts(|new| new.time = jiff::Timestamp::MAX));
    }

    #[test]
    fn only_the_node_of_a_directory_or_of_a_current_replica_holds_it() {
        let on_n1 = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
        let directory = json!({
            "metadata": {"name": "pvc-u", "annotations": {"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"}},
            "spec": {
                "local": {"path": "/volumes/pvc-u"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_n1]}]}},
            },
        });
        let directory: PersistentVolume = serde_json::from_value(directory).unwrap();
        assert_eq!(["n1", "n2"].map(|name| holds(name, &directory, None)), [true, false]);
        let replicas = json!({"n1": {}, "n2": {"state": "InSync"}});
        let volume = json!({"metadata": {}, "spec": {"record": {"replicas": replicas}}});
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let holders = ["n1", "n2", "n3"].map(|name| holds(name, &PersistentVolume::default(), Some(&volume)));
        assert_eq!(holders, [false, true, false]);
    }
}

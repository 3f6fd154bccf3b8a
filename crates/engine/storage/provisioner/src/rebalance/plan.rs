//! The rules for moving one copy of a volume to another node.

use std::collections::{BTreeMap, BTreeSet};

use engenho_replication::{Record, ReplicaState};

/// A node that offers storage.
#[derive(Debug, Clone, Default)]
pub(super) struct Load {
    /// Number of its copies of replicated volumes.
    pub copies: usize,
    pub zone: String,
    /// Space that further copies may take without leaving the node short.
    pub spare_bytes: u64,
}

pub(super) type Loads = BTreeMap<String, Load>;

/// Returns the nodes whose copies could move, those with the most copies first.
pub(super) fn sources<'a>(record: &'a Record, loads: &Loads) -> Vec<&'a str> {
    let is_at_rest = record.replicas.values().all(|it| it.state == ReplicaState::InSync);
    let has_target = |from: &str| loads.keys().any(|to| is_improved(record, loads, from, to));
    let is_source = |node: &&str| is_at_rest && !record.is_primary(node) && has_target(node);
    let mut sources = Vec::from_iter(record.in_sync().filter(is_source));
    sources.sort_by_key(|node| std::cmp::Reverse(loads.get(*node).map(|load| load.copies)));
    sources
}

/// Returns true if the move adds a zone, or evens out the numbers of copies without losing one. No sequence of such
/// moves returns to where it began.
pub(super) fn is_improved(record: &Record, loads: &Loads, from: &str, to: &str) -> bool {
    let (Some(source), Some(target)) = (loads.get(from), loads.get(to)) else {
        return false;
    };
    let zones = |third: &Load| {
        let others = record
            .in_sync()
            .filter(|node| *node != from)
            .filter_map(|node| loads.get(node));
        BTreeSet::from_iter(others.chain([third]).map(|load| &load.zone)).len()
    };
    let is_better =
        zones(target) > zones(source) || zones(target) == zones(source) && source.copies >= target.copies + 2;
    is_better && record.state_of(to).is_none() && target.spare_bytes >= record.size_bytes
}

#[cfg(test)]
mod tests {
    use engenho_replication::Placement;

    use super::*;

    fn record() -> Record {
        let in_sync = Placement {
            state: ReplicaState::InSync,
            ..Placement::default()
        };
        Record {
            size_bytes: 10,
            primary: Some("a".to_owned()),
            attached: true,
            replicas: ["a", "b"].map(|node| (node.to_owned(), in_sync.clone())).into(),
            ..Record::default()
        }
    }

    fn loads(copies: [usize; 3], zones: [&str; 3], spare_bytes: u64) -> Loads {
        let load = |at: usize| Load {
            copies: copies[at],
            zone: zones[at].to_owned(),
            spare_bytes,
        };
        ["a", "b", "c"]
            .iter()
            .enumerate()
            .map(|(at, node)| ((*node).to_owned(), load(at)))
            .collect()
    }

    #[test]
    fn copy_moves_for_a_further_zone_or_to_a_node_with_two_fewer() {
        for (copies, zones, spare_bytes, expected) in [
            ([2, 2, 0], ["", "", ""], 10, vec!["b"]),
            ([2, 2, 0], ["", "", ""], 9, vec![]),
            ([2, 2, 1], ["", "", ""], 10, vec![]),
            ([5, 1, 0], ["", "", ""], 10, vec![]),
            ([1, 1, 5], ["x", "x", "y"], 10, vec!["b"]),
            ([5, 5, 0], ["x", "y", "x"], 10, vec![]),
        ] {
            let loads = loads(copies, zones, spare_bytes);
            assert_eq!(sources(&record(), &loads), expected, "{copies:?} {zones:?}");
        }
    }

    #[test]
    fn copy_stays_while_another_catches_up() {
        let loads = loads([3, 3, 0], ["", "", ""], 10);
        let mut syncing = record();
        syncing.replicas.insert("d".to_owned(), Placement::default());
        assert!(sources(&syncing, &loads).is_empty());
    }
}

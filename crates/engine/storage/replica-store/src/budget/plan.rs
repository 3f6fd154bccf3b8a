//! The order in which snapshots give up their space.
//!
//! Snapshots that take no more than the size of their volumes never give way to another namespace's copies, and are
//! the last to give way to data. Among the others, the namespace whose snapshots take the most space goes first.
//! Within a namespace, the volume whose snapshots take the most does.

use std::collections::BTreeMap;

/// The space that the snapshots of one image can give up.
#[derive(Debug, Clone)]
pub(crate) struct Holding {
    pub namespace: String,
    pub bytes: u64,
    /// The size of the image.
    pub size_bytes: u64,
}

/// The snapshots of one namespace.
#[derive(Debug, Clone, Copy, Default)]
struct Total {
    bytes: u64,
    /// The space of one overwrite of each volume, with its checksums.
    share_bytes: u64,
}

/// The purpose for which space is missing.
#[derive(Debug, Clone)]
pub(crate) enum Need {
    /// A volume's own data, or the host. It comes before all snapshots.
    Data,
    /// The growth of a snapshot, a view or a fallback. `held_bytes` count for the namespace beside its snapshots.
    Copy { namespace: String, held_bytes: u64 },
    /// A new snapshot. It replaces no earlier one of its namespace.
    NewSnapshot { namespace: String },
}

/// Returns the holding that gives up its oldest snapshot next, or `None` if all that may would not free enough.
pub(crate) fn next_to_yield(holdings: &[Holding], need: &Need, needed_bytes: u64) -> Option<usize> {
    let mut totals: BTreeMap<&str, Total> = BTreeMap::new();
    for holding in holdings {
        let total = totals.entry(&holding.namespace).or_default();
        total.bytes += holding.bytes;
        total.share_bytes += holding.size_bytes + holding.size_bytes / 16;
    }
    let (own, held_bytes) = match need {
        Need::Data => (None, 0),
        Need::Copy { namespace, held_bytes } => (Some(namespace.as_str()), *held_bytes),
        Need::NewSnapshot { namespace } => (Some(namespace.as_str()), 0),
    };
    let own_bytes = own.and_then(|own| totals.get(own)).map_or(0, |total| total.bytes);
    let surplus = |total: &Total| match need {
        Need::Data => total.bytes,
        _ => total
            .bytes
            .saturating_sub(total.share_bytes.max(own_bytes + held_bytes)),
    };
    let needed_bytes = needed_bytes.max(1);
    let namespace = if totals.values().map(surplus).sum::<u64>() >= needed_bytes {
        let rank = |total: &Total| (surplus(total) > 0, total.bytes > total.share_bytes, total.bytes);
        *totals.iter().max_by_key(|(_, total)| rank(total))?.0
    } else if matches!(need, Need::Copy { .. }) && own_bytes >= needed_bytes {
        own?
    } else {
        return None;
    };
    let of_namespace = (0..holdings.len()).filter(|index| holdings[*index].namespace == namespace);
    of_namespace.max_by_key(|index| holdings[*index].bytes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn holding((namespace, bytes): (&str, u64)) -> Holding {
        Holding {
            namespace: namespace.into(),
            bytes,
            size_bytes: 0,
        }
    }

    fn copy(namespace: &str, held_bytes: u64) -> Need {
        Need::Copy {
            namespace: namespace.into(),
            held_bytes,
        }
    }

    fn new_snapshot(namespace: &str) -> Need {
        Need::NewSnapshot {
            namespace: namespace.into(),
        }
    }

    #[test]
    fn largest_namespace_yields_first_and_nothing_is_lost_in_vain() {
        let holdings = [("many", 30), ("many", 40), ("one", 50), ("small", 5)].map(holding);
        for (need, needed_bytes, expected) in [
            (Need::Data, 1, Some(1)),
            (Need::Data, 125, Some(1)),
            (Need::Data, 126, None),
            (copy("small", 0), 1, Some(1)),
            (copy("none", 0), 1, Some(1)),
            (copy("many", 0), 1, Some(1)),
            (copy("one", 0), 20, Some(1)),
            (copy("one", 0), 21, Some(2)),
            (copy("one", 0), 51, None),
            (copy("small", 65), 1, Some(3)),
            (copy("none", 70), 1, None),
            (new_snapshot("small"), 1, Some(1)),
            (new_snapshot("many"), 1, None),
        ] {
            let chosen = next_to_yield(&holdings, &need, needed_bytes);
            assert_eq!(chosen, expected, "{need:?} of {needed_bytes} bytes");
        }
    }

    #[test]
    fn snapshots_within_the_size_of_their_volume_yield_only_to_data_and_last() {
        let shop = Holding {
            size_bytes: 100,
            ..holding(("shop", 100))
        };
        let holdings = [shop, holding(("hog", 20))];
        assert_eq!(next_to_yield(&holdings, &new_snapshot("hog"), 1), None);
        assert_eq!(next_to_yield(&holdings, &copy("hog", 0), 1), Some(1));
        assert_eq!(next_to_yield(&holdings, &copy("third", 0), 21), None);
        assert_eq!(next_to_yield(&holdings, &Need::Data, 1), Some(1));
        assert_eq!(next_to_yield(&holdings[..1], &Need::Data, 1), Some(0));
    }

    proptest! {
        #[test]
        fn namespace_loses_to_another_only_while_it_is_the_largest(
            sizes in vec((0..4_usize, 0..50_u64), 0..8),
            kind in 0..3_usize,
            needed_bytes in 0..60_u64,
        ) {
            let names = ["a", "b", "c", "d"];
            let holdings = Vec::from_iter(sizes.iter().map(|(name, bytes)| holding((names[*name], *bytes))));
            let total = |name: &str| holdings.iter().filter(|it| it.namespace == name).map(|it| it.bytes).sum::<u64>();
            let need = &[Need::Data, copy("a", 0), new_snapshot("a")][kind];
            if let Some(index) = next_to_yield(&holdings, need, needed_bytes) {
                let loser = holdings[index].namespace.as_str();
                let is_largest = names.iter().all(|name| total(name) <= total(loser));
                prop_assert!(holdings[index].bytes > 0);
                match need {
                    Need::Data => prop_assert!(is_largest),
                    Need::Copy { .. } if loser == "a" => {}
                    _ => prop_assert!(is_largest && total(loser) > total("a")),
                }
            }
        }
    }
}

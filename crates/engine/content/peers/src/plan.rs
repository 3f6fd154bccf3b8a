//! Who gets a blob from whom.
//!
//! Those who want a blob are ordered by when they began to. They make as many lines as there are members that have it, or one
//! behind the registry, and each takes it from the one before. Nobody asks anybody who comes later, so whatever each of them
//! has heard, there is no circle.
//!
//! Two take the same place if one has not heard of the other: an answer was late, or a clock is behind. Each then gets half of
//! a link, and so do all behind them. So members look again later, and the later of the two steps back.

use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

/// A BLAKE3 hash.
pub(crate) type Blake3 = [u8; 32];

/// One that began earlier is waited for if it lacks no more than this of what the asker has.
const LAG_BYTES_MAX: u64 = 16 << 20;

/// How a member stands to a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Has {
    Nothing,
    /// All of it, verified; and its hash once that is worked out.
    Whole(Option<Blake3>),
    /// It is getting it.
    Part(Part),
}

/// A blob on its way to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Since when it is wanted, by that member's clock. A wrong clock costs a place in the line and nothing else.
    pub since_ms: u64,
    /// How many of its first bytes are there.
    pub bytes: u64,
    pub way: Way,
}

/// How a blob comes, and so how it can be sent on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    Undecided,
    /// In verified pieces.
    Pieces(Blake3),
    /// As plain bytes.
    Bytes,
}

/// The hash that most of those name who have the blob.
pub(crate) fn hash(others: &[(MemberId, Has)]) -> Option<Blake3> {
    let named = || {
        others
            .iter()
            .filter_map(|(_, has)| if let Has::Whole(hash) = has { *hash } else { None })
    };
    named().max_by_key(|hash| (named().filter(|other| other == hash).count(), *hash))
}

/// Whom `me` asks; `None` if nobody has the blob or is ahead. `spread` differs from blob to blob, so that all who have some
/// share the work.
pub(crate) fn source(me: MemberId, mine: Part, others: &[(MemberId, Has)], spread: usize) -> Option<MemberId> {
    let (mut whole, mut ahead) = (Vec::new(), Vec::new());
    for (id, has) in others {
        match has {
            Has::Whole(hash) if mine.way == Way::Bytes || hash.map(Way::Pieces) == Some(mine.way) => whole.push(*id),
            Has::Part(part)
                if (part.since_ms, *id) < (mine.since_ms, me)
                    && part.bytes >= mine.bytes.saturating_sub(LAG_BYTES_MAX)
                    && [mine.way, Way::Undecided].contains(&part.way) =>
            {
                ahead.push((part.since_ms, *id));
            }
            _ => {}
        }
    }
    whole.sort_unstable();
    ahead.sort_unstable();
    match ahead.len().checked_sub(whole.len().max(1)) {
        Some(before) => Some(ahead[before].1),
        None => Some(whole[(ahead.len() + spread).checked_rem(whole.len())?]),
    }
}

/// Whether the place of `me`, who takes a blob `from` a member or else the registry, is further back in a line.
pub(crate) fn is_too_far_ahead(me: MemberId, mine: Part, from: Option<MemberId>, others: &[(MemberId, Has)]) -> bool {
    let has = |id| others.iter().find(|(other, _)| *other == id).map(|(_, has)| *has);
    // Which of those who have all of it doesn't matter here.
    let Some((due, Some(Has::Part(part)))) = source(me, mine, others, 0).map(|id| (id, has(id))) else {
        return false;
    };
    match from.map(|id| (id, has(id))) {
        None | Some((_, Some(Has::Whole(_)))) => true,
        Some((id, Some(Has::Part(present)))) => (present.since_ms, id) < (part.since_ms, due),
        // If it has gone, the transfer tells.
        Some((_, None | Some(Has::Nothing))) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn most_decide_which_hash_is_tried() {
        let others = [9, 1, 1].map(|hash| (MemberId([hash; 32]), Has::Whole(Some([hash; 32]))));
        assert_eq!(
            (hash(&others), hash(&[(others[0].0, Has::Whole(None))])),
            (Some([1; 32]), None)
        );
    }

    proptest! {
        #[test]
        fn one_more_look_makes_one_line_whatever_each_had_heard(
            members in prop::collection::vec((0..5_u64, 0..LAG_BYTES_MAX, any::<u16>()), 1..16),
            has_holder: bool,
        ) {
            let part = |(since_ms, bytes, _): (u64, u64, u16)| Part { since_ms, bytes, way: Way::Bytes };
            let id = |at: usize| MemberId([at as u8; 32]);
            let mut all: Vec<_> = members.iter().enumerate().map(|(at, one)| (id(at), Has::Part(part(*one)))).collect();
            all.extend(has_holder.then_some((id(99), Has::Whole(None))));
            let mut sources = BTreeSet::new();
            for (at, one @ (.., heard)) in members.iter().enumerate() {
                let is_heard = |(other, _): &(MemberId, Has)| *other == id(99) || heard >> other.0[0] & 1 == 1;
                let known: Vec<_> = all.iter().copied().filter(is_heard).collect();
                let mut from = source(id(at), part(*one), &known, 0);
                if is_too_far_ahead(id(at), part(*one), from, &all) {
                    from = source(id(at), part(*one), &all, 0);
                }
                prop_assert!(!is_too_far_ahead(id(at), part(*one), from, &all));
                prop_assert!(sources.insert(from), "two ask {from:?}");
            }
        }

        #[test]
        fn everybody_sends_one_copy_at_most_and_every_line_has_a_head(began in prop::collection::vec(prop::option::weighted(0.8, 0..5_u64), 1..20), spread in 0..99_usize) {
            let has = |since: &Option<u64>| since.map_or(Has::Whole(None), |since_ms| Has::Part(Part { since_ms, bytes: 0, way: Way::Bytes }));
            let all: Vec<_> = (0..).map(|id| MemberId([id; 32])).zip(began.iter().map(has)).collect();
            let from = |id: &MemberId| match all[usize::from(id.0[0])].1 {
                Has::Part(mine) => source(*id, mine, &all, spread),
                _ => None,
            };
            let sources: Vec<_> = all.iter().filter(|(_, has)| matches!(has, Has::Part(_))).map(|(id, _)| from(id)).collect();
            prop_assert_eq!(sources.iter().collect::<BTreeSet<_>>().len(), sources.len());
            prop_assert_eq!(sources.contains(&None), !began.contains(&None), "the registry is the last resort");
            for (id, _) in &all {
                prop_assert!(std::iter::successors(Some(*id), from).nth(all.len()).is_none());
            }
        }
    }
}

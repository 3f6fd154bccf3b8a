//! Source selection for chain replication of blobs. Pure.
//!
//! The members that want a blob are ordered by the start time of their downloads. They form one pipeline behind each
//! member that has the blob, or a single one behind the registry, and each fetches from its predecessor. A member never
//! fetches from a later one, so there is no cycle even if their views differ.
//!
//! Two members take the same position if one is unaware of the other, after a late response or with clock skew. Both
//! then get half of a link's bandwidth, as do all members behind them. Members therefore recheck periodically, and the
//! later of the two moves back.

use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

/// A BLAKE3 hash.
pub(crate) type Blake3 = [u8; 32];

/// An earlier member is a valid predecessor only if it lags at most this many bytes behind the requester.
const LAG_BYTES_MAX: u64 = 16 << 20;

/// A member's availability of a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Availability {
    Nothing,
    /// The member has the complete, verified blob. Includes the BLAKE3 hash once it is computed.
    Whole(Option<Blake3>),
    /// The member is downloading the blob.
    Part(PartialBlob),
}

/// Progress of a member's download of a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialBlob {
    /// Start of the download, by that member's clock. Clock skew affects only the position in the pipeline.
    pub since_ms: u64,
    /// Length of the downloaded prefix.
    pub bytes: u64,
    pub way: TransferMode,
}

/// The form in which a blob is downloaded, and can therefore be forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferMode {
    Undecided,
    /// Pieces that are verified against this hash.
    Pieces(Blake3),
    /// Plain, unverified bytes.
    Bytes,
}

/// Returns the BLAKE3 hash that most holders of the blob report.
pub(crate) fn hash(others: &[(MemberId, Availability)]) -> Option<Blake3> {
    let named = || {
        others.iter().filter_map(|(_, has)| {
            if let Availability::Whole(hash) = has {
                *hash
            } else {
                None
            }
        })
    };
    named().max_by_key(|hash| (named().filter(|other| other == hash).count(), *hash))
}

/// Returns the member that `me` should fetch from, or `None` if no member has the blob or is ahead. `spread` varies by
/// blob, to balance the load among holders.
pub(crate) fn source(
    me: MemberId,
    mine: PartialBlob,
    others: &[(MemberId, Availability)],
    spread: usize,
) -> Option<MemberId> {
    let (mut whole, mut ahead) = (Vec::new(), Vec::new());
    for (id, has) in others {
        match has {
            Availability::Whole(hash)
                if mine.way == TransferMode::Bytes || hash.map(TransferMode::Pieces) == Some(mine.way) =>
            {
                whole.push(*id)
            }
            Availability::Part(part)
                if (part.since_ms, *id) < (mine.since_ms, me)
                    && part.bytes >= mine.bytes.saturating_sub(LAG_BYTES_MAX)
                    && [mine.way, TransferMode::Undecided].contains(&part.way) =>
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

/// Returns true if `me` belongs further back in a pipeline than its current source implies. `from` is that source, or
/// `None` for the registry.
pub(crate) fn is_too_far_ahead(
    me: MemberId,
    mine: PartialBlob,
    from: Option<MemberId>,
    others: &[(MemberId, Availability)],
) -> bool {
    let has = |id| others.iter().find(|(other, _)| *other == id).map(|(_, has)| *has);
    // The choice among complete holders is irrelevant here, so `spread` is 0.
    let Some((due, Some(Availability::Part(part)))) = source(me, mine, others, 0).map(|id| (id, has(id))) else {
        return false;
    };
    match from.map(|id| (id, has(id))) {
        None | Some((_, Some(Availability::Whole(_)))) => true,
        Some((id, Some(Availability::Part(present)))) => (present.since_ms, id) < (part.since_ms, due),
        // If the source is gone, the transfer fails by itself.
        Some((_, None | Some(Availability::Nothing))) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn majority_hash_is_chosen() {
        let others = [9, 1, 1].map(|hash| (MemberId([hash; 32]), Availability::Whole(Some([hash; 32]))));
        assert_eq!(
            (hash(&others), hash(&[(others[0].0, Availability::Whole(None))])),
            (Some([1; 32]), None)
        );
    }

    proptest! {
        #[test]
        fn one_recheck_forms_a_single_pipeline_from_any_views(
            members in prop::collection::vec((0..5_u64, 0..LAG_BYTES_MAX, any::<u16>()), 1..16),
            has_holder: bool,
        ) {
            let part = |(since_ms, bytes, _): (u64, u64, u16)| {
                PartialBlob { since_ms, bytes, way: TransferMode::Bytes }
            };
            let id = |at: usize| MemberId([at as u8; 32]);
            let mut all: Vec<_> =
                members.iter().enumerate().map(|(at, one)| (id(at), Availability::Part(part(*one)))).collect();
            all.extend(has_holder.then_some((id(99), Availability::Whole(None))));
            let mut sources = BTreeSet::new();
            for (at, one @ (.., heard)) in members.iter().enumerate() {
                let is_heard = |(other, _): &(MemberId, Availability)| *other == id(99) || heard >> other.0[0] & 1 == 1;
                let known: Vec<_> = all.iter().copied().filter(is_heard).collect();
                let mut from = source(id(at), part(*one), &known, 0);
                if is_too_far_ahead(id(at), part(*one), from, &all) {
                    from = source(id(at), part(*one), &all, 0);
                }
                prop_assert!(!is_too_far_ahead(id(at), part(*one), from, &all));
                prop_assert!(sources.insert(from), "two members fetch from {from:?}");
            }
        }

        #[test]
        fn each_member_sends_at_most_one_copy_and_pipelines_are_acyclic(
            began in prop::collection::vec(prop::option::weighted(0.8, 0..5_u64), 1..20),
            spread in 0..99_usize,
        ) {
            let has = |since: &Option<u64>| since.map_or(Availability::Whole(None), |since_ms| {
                Availability::Part(PartialBlob { since_ms, bytes: 0, way: TransferMode::Bytes })
            });
            let all: Vec<_> = (0..).map(|id| MemberId([id; 32])).zip(began.iter().map(has)).collect();
            let from = |id: &MemberId| match all[usize::from(id.0[0])].1 {
                Availability::Part(mine) => source(*id, mine, &all, spread),
                _ => None,
            };
            let sources: Vec<_> =
                all.iter().filter(|(_, has)| matches!(has, Availability::Part(_))).map(|(id, _)| from(id)).collect();
            prop_assert_eq!(sources.iter().collect::<BTreeSet<_>>().len(), sources.len());
            prop_assert_eq!(sources.contains(&None), !began.contains(&None), "the registry is the last resort");
            for (id, _) in &all {
                prop_assert!(std::iter::successors(Some(*id), from).nth(all.len()).is_none());
            }
        }
    }
}

//! The one decision on whether users' data may be destroyed.
//!
//! Restores, retention, resets, pruning, failover and garbage collection gather the facts, call [`decide`] and carry
//! out its verdict. A last good copy is destroyed only after it was kept for [`KEEP`], or on a request that names it.

use std::time::Duration;

/// How long a last good copy is kept before it is destroyed.
pub const KEEP: Duration = Duration::from_secs(24 * 60 * 60);

/// Whether the data outlives the destruction of this copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copies {
    /// Another copy is known to be good, or this copy is known to be of no use.
    Redundant,
    /// No other copy is known to be good. A copy that could not be checked does not count.
    Last,
}

/// Whether the caller can keep the data where its owner can get it back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Custody {
    /// It cannot.
    Impossible,
    /// It can, and has done so for this long.
    Kept(Duration),
}

/// The user's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    /// The destruction is a side effect of a command or of a controller. `--yes` and a default mean no more than this.
    Implied,
    /// The user asked for the loss of this data, with a flag or field that has no other purpose.
    Named,
}

/// The action that [`decide`] allows.
#[must_use]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Destroy the data.
    Destroy,
    /// Keep the data, and ask again after this time.
    Keep(Duration),
    /// Change nothing, and name the way out.
    Refuse,
}

/// Decides whether one copy of users' data may be destroyed.
pub fn decide(copies: Copies, custody: Custody, consent: Consent) -> Verdict {
    match (copies, custody, consent) {
        (Copies::Redundant, ..) | (.., Consent::Named) => Verdict::Destroy,
        (Copies::Last, Custody::Impossible, Consent::Implied) => Verdict::Refuse,
        (Copies::Last, Custody::Kept(age), Consent::Implied) if age < KEEP => Verdict::Keep(KEEP - age),
        (Copies::Last, Custody::Kept(_), Consent::Implied) => Verdict::Destroy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_copy_is_refused_or_kept_for_a_day() {
        let hour = Duration::from_secs(3600);
        let verdict = |custody| decide(Copies::Last, custody, Consent::Implied);
        assert_eq!(verdict(Custody::Impossible), Verdict::Refuse);
        assert_eq!(verdict(Custody::Kept(Duration::ZERO)), Verdict::Keep(24 * hour));
        assert_eq!(verdict(Custody::Kept(23 * hour)), Verdict::Keep(hour));
        assert_eq!(verdict(Custody::Kept(24 * hour)), Verdict::Destroy);
    }

    #[test]
    fn redundant_or_named_copy_is_destroyed_at_once() {
        for custody in [Custody::Impossible, Custody::Kept(Duration::ZERO)] {
            assert_eq!(decide(Copies::Redundant, custody, Consent::Implied), Verdict::Destroy);
            assert_eq!(decide(Copies::Last, custody, Consent::Named), Verdict::Destroy);
        }
    }
}

//! The lease under which a volume's pods run, so that they have stopped before their replacements start.
//!
//! The attached node renews its [`Lease`] with all other copies, or through the quorum. Both refuse once the record
//! has taken the volume away, and each has a [`Grants`] that waits out its last renewal. The holder counts from before
//! it asks, and the others from after that, so only the rates of their monotonic clocks must agree.

use std::collections::BTreeMap;

use crate::{Record, ReplicaState};

/// The time for which a renewal lets the pods run. It outlasts the election after the death of a leader with a copy.
const TERM_MS: u64 = 11_000;
/// The time for which a lapsed lease is still tried. A node that was paused has had no chance to renew it.
const LAST_CHANCE_MS: u64 = 1_000;
/// The time for ending the pods' processes, and for the drift of clocks.
const STOP_MS: u64 = 2_000;
/// The age of the last renewal at which the holder turns to the quorum.
const OVERDUE_MS: u64 = 3_000;

/// The time after a renewal at which its pods have stopped.
pub const LEASE_WAIT_MS: u64 = TERM_MS + LAST_CHANCE_MS + STOP_MS;

/// The state of a [`Lease`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LeaseState {
    Fresh,
    /// The copies have not renewed it in time, so the quorum must.
    Overdue,
    /// No pod may start.
    Lapsed,
    /// The pods must be stopped at once.
    Expired,
}

/// One node's right to run a volume's pods. All times are of a monotonic clock that counts a suspension.
#[derive(Debug, Clone, Default, Hash)]
pub struct Lease {
    until_ms: u64,
    /// The time of the last request that each copy has granted.
    granted_ms: BTreeMap<String, u64>,
    /// The first review that found the lease lapsed.
    lapsed_ms: Option<u64>,
}

impl Lease {
    /// Continues the lease of an earlier process, from its [`Self::until_ms`].
    pub fn resume(until_ms: u64) -> Self {
        Self {
            until_ms,
            ..Self::default()
        }
    }

    /// Returns the time at which the lease lapses.
    pub fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// Returns the copies that `node` must ask. It needs them all, because any one could take over.
    pub fn grantors<'a>(record: &'a Record, node: &'a str) -> impl Iterator<Item = &'a str> {
        let asks = record.guarded && record.is_attached_to(node);
        record.write_set().filter(move |other| asks && *other != node)
    }

    /// Notes that a copy has granted the request that was sent at `asked_ms`.
    pub fn note_grant(&mut self, copy: &str, asked_ms: u64) {
        let granted_ms = self.granted_ms.entry(copy.to_owned()).or_default();
        *granted_ms = asked_ms.max(*granted_ms);
    }

    /// Notes that the quorum has committed the renewal that was sent at `asked_ms`.
    pub fn note_renewal(&mut self, asked_ms: u64) {
        self.until_ms = self.until_ms.max(asked_ms.saturating_add(TERM_MS));
    }

    /// Returns the state under the node's record. Call it several times a second.
    pub fn review(&mut self, record: &Record, node: &str, now_ms: u64) -> LeaseState {
        let is_exempt = record.revision > 0 && !record.guarded;
        if is_exempt || record.is_attached_to(node) {
            let grants = Self::grantors(record, node).map(|copy| self.granted_ms.get(copy).copied());
            let renewed_ms = if mutated!("lease-from-any-copy") {
                grants.max()
            } else {
                grants.min()
            };
            // A lone copy has no successor, and one that joins later waits this renewal out.
            if let Some(renewed_ms) = renewed_ms.unwrap_or(Some(now_ms)) {
                self.note_renewal(renewed_ms);
            }
        }
        if now_ms < self.until_ms {
            self.lapsed_ms = None;
            let is_overdue = self.until_ms - now_ms <= TERM_MS - OVERDUE_MS;
            return if is_overdue {
                LeaseState::Overdue
            } else {
                LeaseState::Fresh
            };
        }
        let lapsed_ms = *self.lapsed_ms.get_or_insert(now_ms);
        if now_ms < lapsed_ms + LAST_CHANCE_MS || mutated!("lease-never-expires") {
            LeaseState::Lapsed
        } else {
            LeaseState::Expired
        }
    }
}

/// The renewals of a volume's lease that one copy has granted, or that one leader has seen.
#[derive(Debug, Clone, Hash)]
pub struct Grants {
    over_at_ms: u64,
    /// The last renewal through the quorum.
    seen: Option<u64>,
}

impl Grants {
    /// Starts the account of a new process or leader, whose predecessor may have granted the lease just now.
    pub fn new(now_ms: u64) -> Self {
        let wait_ms = if mutated!("forget-grants") { 0 } else { LEASE_WAIT_MS };
        Self {
            over_at_ms: now_ms + wait_ms,
            seen: None,
        }
    }

    /// Answers a request of `holder` on a copy's node. Returns whether the lease is granted.
    pub fn grant(&mut self, record: &Record, holder: &str, now_ms: u64) -> bool {
        let is_granted = record.is_attached_to(holder) || mutated!("grant-after-detach");
        if is_granted {
            self.over_at_ms = now_ms + LEASE_WAIT_MS;
        }
        is_granted
    }

    /// Takes the record that a copy's node is about to replace. Until its resync, the holder did not have to ask it.
    pub fn leave_record(&mut self, record: &Record, node: &str, now_ms: u64) {
        if record.state_of(node) == Some(ReplicaState::Syncing) && !mutated!("join-without-wait") {
            self.over_at_ms = now_ms + LEASE_WAIT_MS;
        }
    }

    /// Returns the node's [`Report::fenced`](crate::Report::fenced). `has_device` includes one that is being opened.
    pub fn confirm(&self, record: &Record, node: &str, has_device: bool, now_ms: u64) -> Option<u64> {
        let fencing = record.fencing.as_ref()?;
        let has_waited = now_ms >= self.over_at_ms || mutated!("skip-lease-wait");
        let is_over = fencing.node == node || (has_waited && record.state_of(node) == Some(ReplicaState::InSync));
        (is_over && (!has_device || mutated!("confirm-with-device"))).then_some(fencing.since)
    }

    /// Takes the holder's last renewal through the quorum, on the leader. Returns the time until that has run out.
    pub fn observe(&mut self, renewal: Option<u64>, now_ms: u64) -> u64 {
        if std::mem::replace(&mut self.seen, renewal) != renewal && !mutated!("ignore-renewals") {
            self.over_at_ms = now_ms + LEASE_WAIT_MS;
        }
        renewal.map_or(0, |_| self.over_at_ms.saturating_sub(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseState::*;
    use super::*;
    use crate::Placement;

    fn record(copies: &[&str]) -> Record {
        let in_sync = Placement {
            state: ReplicaState::InSync,
            ..Placement::default()
        };
        Record {
            revision: 1,
            guarded: true,
            attached: true,
            primary: Some("a".into()),
            replicas: copies.iter().map(|node| (node.to_string(), in_sync.clone())).collect(),
            ..Record::default()
        }
    }

    #[test]
    fn either_all_copies_or_the_quorum_keep_the_lease() {
        let record = record(&["a", "b", "c"]);
        for (copies, has_quorum, last) in [
            (&["b", "c"][..], false, Fresh),
            (&[], true, Fresh),
            (&["b"], false, Expired),
        ] {
            let mut lease = Lease::resume(TERM_MS);
            let mut state = Fresh;
            for now_ms in (0..=LEASE_WAIT_MS - STOP_MS).step_by(1_000) {
                copies.iter().for_each(|copy| lease.note_grant(copy, now_ms));
                if has_quorum && state == Overdue {
                    lease.note_renewal(now_ms);
                }
                state = lease.review(&record, "a", now_ms);
            }
            assert_eq!(state, last, "{copies:?} {has_quorum}");
        }
    }

    #[test]
    fn lone_copy_and_unguarded_volume_need_no_renewal() {
        let unguarded = Record {
            guarded: false,
            ..record(&["a", "b"])
        };
        for record in [record(&["a"]), unguarded] {
            assert_eq!(Lease::default().review(&record, "a", 1 << 40), Fresh);
        }
    }

    #[test]
    fn paused_node_may_renew_before_its_pods_are_stopped() {
        let record = record(&["a", "b"]);
        let mut lease = Lease::resume(TERM_MS);
        assert_eq!(lease.review(&record, "a", 600_000), Lapsed);
        lease.note_grant("b", 600_100);
        assert_eq!(lease.review(&record, "a", 602_000), Fresh);
    }
}

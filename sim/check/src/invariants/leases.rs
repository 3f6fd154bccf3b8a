//! Lease expiry: a lease lasts as long as it is kept alive, and not much longer.
//!
//! etcd API guarantees and Lease API: a lease expires if the cluster receives no keep-alive within its TTL. Time
//! without a leader does not count, and a new leader may reset a lease to its full TTL.

use super::Violation;
use crate::history::History;
use crate::record::LeaseRecord;

/// Name of the invariant.
pub const NAME: &str = "leases: a lease ends when its time is over, not before and not much later";

/// Maximum time by which a lease may outlive its TTL while there is a leader, in milliseconds.
const SLACK_MS: u64 = 6_000;

/// Time for which an unanswered keep-alive may still take effect, in milliseconds.
const PENDING_MS: u64 = 30_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    for lease in &record.leases {
        let since = lease.granted.1.unwrap_or(lease.granted.0);
        if history.surviving > 1 && history.abandoned_since().is_some_and(|abandoned| abandoned <= since) {
            continue;
        }
        not_cut_short(lease)?;
        not_left_alive(history, lease)?;
    }
    Ok(())
}

fn not_cut_short(lease: &LeaseRecord) -> Result<(), Violation> {
    let Some(ended) = lease.ended else { return Ok(()) };
    if lease.revoked.is_some_and(|revoked| revoked <= ended) {
        return Ok(());
    }
    let grant = lease.granted.1.map(|_| lease.granted.0);
    let kept = lease
        .kept
        .iter()
        .filter(|(asked, answered)| answered.is_some() && *asked < ended);
    let last = kept.map(|(asked, _)| *asked).chain(grant).max();
    let Some(last) = last.filter(|last| ended.at_ms < last.at_ms + lease.ttl_ms) else {
        return Ok(());
    };
    let message = format!(
        "lease {} with TTL {} ms ended at {ended}, {} ms after its grant or last keep-alive",
        lease.id,
        lease.ttl_ms,
        ended.at_ms.saturating_sub(last.at_ms)
    );
    Err(Violation::new(NAME, ended, message))
}

fn not_left_alive(history: &History<'_>, lease: &LeaseRecord) -> Result<(), Violation> {
    let record = history.record;
    if lease.granted.1.is_none() && lease.ended.is_none() {
        return Ok(());
    }
    let latest = |(asked, answered): &(crate::record::Timestamp, Option<crate::record::Timestamp>)| match answered {
        Some(answered) => answered.at_ms,
        None => asked.at_ms + PENDING_MS,
    };
    let renewed = lease.kept.iter().chain([&lease.granted]).map(latest).max().unwrap_or(0);
    let bound_ms = lease.ttl_ms + SLACK_MS;
    let mut from_ms = renewed;
    // Faults may prevent leaders from expiring leases until the faults end.
    if record.faults.iter().any(|fault| fault.at.at_ms <= from_ms + bound_ms) {
        from_ms = from_ms.max(record.faults_end.at_ms);
    }
    for leading in &record.leading {
        if leading.at.at_ms > from_ms && leading.at.at_ms <= from_ms + bound_ms {
            from_ms = leading.at.at_ms;
        }
    }
    let due_ms = from_ms + bound_ms;
    let late = match lease.ended {
        Some(ended) => ended.at_ms > due_ms,
        None => record.ended.at_ms > due_ms,
    };
    if !late {
        return Ok(());
    }
    let end = lease
        .ended
        .map_or_else(|| "has not ended".to_owned(), |ended| format!("ended at {ended}"));
    let message = format!(
        "lease {} with TTL {} ms {end}; it was last renewed by {renewed} ms, and a leader has existed since \
         {from_ms} ms",
        lease.id, lease.ttl_ms
    );
    Err(Violation::new(NAME, lease.ended.unwrap_or(record.ended), message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Timestamp;
    use crate::testing::{assert_only, valid_record};

    fn at(at_ms: u64) -> Timestamp {
        Timestamp { order: at_ms, at_ms }
    }

    #[test]
    fn early_lease_expiry_is_detected() {
        let mut record = valid_record();
        let lease = &mut record.leases[0];
        let last = lease.kept.iter().rfind(|(_, answered)| answered.is_some()).unwrap().0;
        lease.ended = Some(at(last.at_ms + lease.ttl_ms - 1));
        assert_only(&record, NAME);
        // The owner may revoke a lease at any time.
        record.leases[0].revoked = Some(at(last.at_ms + 1));
        assert!(crate::check_all(&record).is_empty());
    }

    #[test]
    fn lease_that_never_expires_is_detected() {
        let mut record = valid_record();
        record.leases[0].ended = None;
        assert_only(&record, NAME);
    }

    #[test]
    fn late_lease_expiry_is_detected() {
        let mut record = valid_record();
        let ended = record.ended;
        record.leases[0].ended = Some(ended);
        assert_only(&record, NAME);
    }
}

//! Expulsion: an expelled or fenced member is rejected by every member that has learned of its status.
//!
//! Members are rejected by key, and members of an old epoch are fenced permanently (docs/DISTRIBUTED.md).

use std::collections::BTreeMap;

use revoada_core::MemberId;
use revoada_core::chain::Standing;

use super::Violation;
use crate::history::History;
use crate::record::{Record, Served, Timestamp};

/// Name of the invariant.
pub const NAME: &str = "expelled: an expelled member is never served";

/// Maximum time from learning of an expulsion to rejecting the member, in milliseconds.
const SHUT_MS: u64 = 100;

/// Maximum time from learning of an expulsion to persisting it on a healthy disk, in milliseconds.
const SAVED_MS: u64 = 2_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    if let Some(refusal) = record.refusals.iter().find(|refusal| !refusal.refused) {
        let message = format!("machine {} was not rejected: {}", refusal.machine, refusal.reason);
        return Err(Violation::new(NAME, refusal.at, message));
    }
    let mut since: BTreeMap<(u16, MemberId), Timestamp> = BTreeMap::new();
    for view in &record.views {
        let Some(chain) = view.state.chain() else { continue };
        for id in chain.expelled().keys().chain(chain.fenced().keys()) {
            since.entry((view.machine, *id)).or_insert(view.at);
        }
    }
    for served in &record.served {
        let Some(known) = since.get(&(served.machine, served.peer)) else {
            continue;
        };
        if served.at > *known && served.at.at_ms > known.at_ms + SHUT_MS && remembers(record, served) {
            let standing = record.views.iter().rev().find_map(|view| {
                let standing = view.state.standing(&served.peer);
                matches!(standing, Standing::Expelled | Standing::Fenced { .. }).then_some(standing)
            });
            let standing = standing.map_or_else(|| "expelled".to_owned(), |standing| standing.to_string());
            let message = format!(
                "machine {} served {}, known to it as {standing} since {known}",
                served.machine,
                served.peer.short()
            );
            return Err(Violation::new(NAME, served.at, message));
        }
    }
    Ok(())
}

/// Returns true if the machine must still have known of the expulsion when it served the peer. A crash may lose an
/// expulsion learned just before it or during a disk fault; the machine then learns it again from its peers.
fn remembers(record: &Record, served: &Served) -> bool {
    let machine = served.machine;
    let crashes = record
        .power
        .iter()
        .filter(|power| power.machine == machine && !power.up);
    let crashes: Vec<Timestamp> = crashes.map(|power| power.at).filter(|at| *at < served.at).collect();
    let informed = record.views.iter().filter(|view| {
        let standing = || view.state.standing(&served.peer);
        view.machine == machine
            && view.at < served.at
            && view.at.at_ms + SHUT_MS < served.at.at_ms
            && matches!(standing(), Standing::Expelled | Standing::Fenced { .. })
    });
    informed.into_iter().any(|view| {
        let crash = crashes.iter().find(|crash| **crash > view.at);
        crash.is_none_or(|crash| is_saved(record, machine, view.at, *crash))
    })
}

/// Returns true if state learned at `known` must have been persisted before `crash`.
fn is_saved(record: &Record, machine: u16, known: Timestamp, crash: Timestamp) -> bool {
    let mut fails = false;
    for fault in record.faults.iter().filter(|fault| fault.at < crash) {
        if fault.kind == "disk-heal" {
            // The fault no longer counts if the disk was repaired early enough to persist the state.
            fails &= fault.at.at_ms + SAVED_MS > crash.at_ms;
        } else if fault.kind.starts_with("disk-") && fault.machines.contains(&machine) {
            fails = true;
        }
    }
    !fails && known.at_ms + SAVED_MS <= crash.at_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{FaultEvent, PowerEvent, RejoinAttempt};
    use crate::testing::{assert_only, id, valid_record};

    #[test]
    fn serving_an_expelled_member_is_detected() {
        let mut record = valid_record();
        // In the fixture, machine 3 is served first and expelled mid-run.
        let at = record.next();
        record.served.push(Served {
            at,
            machine: 0,
            peer: id(3),
        });
        assert_only(&record, NAME);
    }

    /// Returns a record in which a machine learns of an expulsion, crashes, and then serves the expelled member.
    fn after_a_crash(disk: Option<&'static str>) -> Record {
        let mut record = valid_record();
        let mut later = |ms: u64| {
            let mut at = record.next();
            at.at_ms += ms;
            at
        };
        let (fault, crash, served) = (later(0), later(10 * SAVED_MS), later(20 * SAVED_MS));
        record.faults.extend(disk.map(|kind| FaultEvent {
            at: fault,
            kind,
            message: String::new(),
            machines: vec![0],
        }));
        // Move all views to the start of the disk fault or later, so that none of them could be persisted.
        record.views.iter_mut().for_each(|view| view.at = view.at.max(fault));
        record.power.push(PowerEvent {
            at: crash,
            machine: 0,
            up: false,
        });
        record.served.push(Served {
            at: served,
            machine: 0,
            peer: id(3),
        });
        record
    }

    #[test]
    fn expulsion_learned_during_disk_fault_may_be_lost_in_a_crash() {
        let judge = |record: &Record| check(&History::new(record));
        assert!(judge(&after_a_crash(None)).is_err());
        assert!(judge(&after_a_crash(Some("disk-eio"))).is_ok());
    }

    #[test]
    fn accepted_rejoin_of_expelled_member_is_detected() {
        let mut record = valid_record();
        let at = record.next();
        record.refusals.push(RejoinAttempt {
            at,
            machine: 3,
            refused: false,
            reason: "welcome".into(),
        });
        assert_only(&record, NAME);
    }
}

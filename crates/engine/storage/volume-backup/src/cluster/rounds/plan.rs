//! The start and end of a round, and its outcome for each claim. It does no I/O.

use kube::ResourceExt;

use super::super::objects::DAY_MS;
use super::super::planner::{RETRIES_MS, UNSUPPORTED, in_charge};
use super::super::turn::Turn;
use super::super::view::{Bound, View};
use super::{ClaimOutcome, Ended, Lack, Reason, Round, Running, Status};
use crate::service::duty::Peer;
use crate::service::volumes::opts_out;
use crate::{ClaimName, api};

/// Time for which a round waits for members that restart, as after a power cut or a change of the destination.
const GRACE_MS: u64 = 120_000;

/// The settings of the rounds.
pub(in crate::cluster) struct Rules {
    pub location: String,
    /// `None` if rounds start only on request.
    pub interval_ms: Option<u64>,
    /// Time limit of one backup.
    pub timeout_ms: u64,
}

impl Rules {
    /// Returns the time after which a round waits for no further claim.
    pub(in crate::cluster) fn limit_ms(&self) -> u64 {
        let limit_ms = self
            .timeout_ms
            .saturating_mul(2)
            .max(self.interval_ms.unwrap_or_default());
        limit_ms.min(2 * DAY_MS)
    }

    /// Returns the status with which a round starts or goes on now, or else the time until the next is due.
    pub(in crate::cluster) fn start(&self, mut status: Status, requested: u64, now_ms: u64) -> Result<Status, u64> {
        let has_moved = status.location != self.location;
        let is_recent = |running: &&Running| now_ms.abs_diff(running.since_ms) < self.limit_ms() / 2;
        let resumed = status.running.as_ref().filter(is_recent).filter(|_| !has_moved);
        let number = resumed.map_or(status.next_number(), |running| running.round.number);
        let last = status.last.as_ref();
        let is_requested = status.owes(requested);
        if let Some(last) = last.filter(|_| !has_moved && !is_requested && status.running.is_none()) {
            let interval_ms = self.interval_ms.unwrap_or(u64::MAX);
            let (from_ms, delay_ms) = match status.failures as usize {
                0 => (last.round.started_ms, interval_ms),
                failures => (
                    last.time_ms,
                    RETRIES_MS[failures.min(RETRIES_MS.len()) - 1].min(interval_ms),
                ),
            };
            // A time far in the future means that the clock was set back.
            if let Some(left_ms @ 1..) = delay_ms.checked_sub(now_ms.abs_diff(from_ms)) {
                return Err(left_ms);
            }
        }
        status.running = Some(Running {
            round: Round {
                number,
                started_ms: now_ms,
                is_requested: resumed.map_or(is_requested, |running| running.round.is_requested),
            },
            since_ms: resumed.map_or(now_ms, |running| running.since_ms),
            ..resumed.cloned().unwrap_or_default()
        });
        if has_moved {
            status.location.clone_from(&self.location);
            (status.repository_id, status.failures) = (String::new(), 0);
        }
        Ok(status)
    }

    /// Returns a claim's outcome, or `None` while the round waits for it.
    pub(in crate::cluster) fn outcome(
        &self,
        view: &View,
        running: &Running,
        (name, uid): (&ClaimName, &str),
    ) -> Option<ClaimOutcome> {
        let claim = view
            .claims
            .get(name)
            .filter(|it| it.metadata.uid.as_deref() == Some(uid));
        let bound = claim.and_then(|_| view.bound(name));
        let turn = bound.as_ref().and_then(Turn::of);
        let turn = turn.filter(|turn| turn.location == self.location && !bound.iter().any(Bound::opts_out));
        let lack = match (claim, &bound) {
            (None, _) => Some((Reason::Deleted, "the claim was deleted meanwhile".to_owned())),
            (Some(claim), _) if opts_out(&**claim) || bound.iter().any(Bound::opts_out) => Some((
                Reason::OptedOut,
                "it has the annotation engenho.io/backup=false".to_owned(),
            )),
            (Some(claim), None) if view.is_lost(claim) => {
                Some((Reason::Lost, "it has lost its PersistentVolume".to_owned()))
            }
            (_, None) => Some((Reason::NeverUsed, "it has no data yet".to_owned())),
            (_, Some(bound)) => self.lack(view, running, (name, bound), turn.as_ref())?,
        };
        let holder = bound
            .as_ref()
            .and_then(|bound| bound.holders.as_ref()?.first().copied());
        Some(ClaimOutcome {
            claim: name.clone(),
            claim_uid: uid.to_owned(),
            volume: bound.as_ref().map(|it| it.volume.name_any()).unwrap_or_default(),
            node: turn
                .as_ref()
                .map(|turn| turn.node.as_str())
                .or(holder)
                .unwrap_or_default()
                .to_owned(),
            backup: turn.and_then(|turn| turn.backup),
            lack: lack.map(|(reason, message)| Lack { reason, message }),
        })
    }

    /// Returns `None` while the round waits for a claim that has data, and `Some(None)` once it is backed up.
    fn lack(
        &self,
        view: &View,
        running: &Running,
        (name, bound): (&ClaimName, &Bound<'_>),
        turn: Option<&Turn>,
    ) -> Option<Option<(Reason, String)>> {
        if let Some(turn) = turn.filter(|turn| turn.has_settled(running.since_ms)) {
            let failure = |error| {
                (
                    Reason::Failed,
                    format!("the backup on node {} failed: {error}", turn.node),
                )
            };
            return Some(turn.error.as_ref().map(failure));
        }
        let Some(holders) = &bound.holders else {
            return Some(Some((Reason::Unsupported, UNSUPPORTED.to_owned())));
        };
        if let Some(message) = bound.pending_import() {
            return Some(Some((Reason::Importing, message.to_owned())));
        }
        let is_able = |peer: &&Peer| peer.destination() == Some(&self.location);
        if let Some(peer) = in_charge(view, name, bound).filter(is_able) {
            let message = format!(
                "node {} did not get to it in time: raise volume-backup-timeout",
                peer.name
            );
            let is_late = view.now_ms.abs_diff(running.since_ms) >= self.limit_ms();
            return is_late.then_some(Some((Reason::TimedOut, message)));
        }
        let (message, is_down) = match (holders.iter().find(|node| view.is_ready(node)), holders.first()) {
            (Some(node), _) => (format!("node {node} has not applied the setting backup"), false),
            (_, Some(node)) => (format!("node {node}, which has the volume, is not ready"), true),
            _ => ("no node has a current copy of the volume".to_owned(), true),
        };
        let has_waited = view.now_ms.abs_diff(running.round.started_ms) >= GRACE_MS.min(self.limit_ms());
        (has_waited || is_down && running.round.is_requested).then_some(Some((Reason::NodeDown, message)))
    }
}

/// Returns whether no round may run while a restore pauses backups: only one that was asked for since then may.
///
/// A point's state is saved during its round. That round is closed here, because it was the original cluster's.
pub(super) fn pause(status: &mut Status, requested: u64, restored_ms: u64) -> bool {
    if let Some(running) = status.running.take_if(|running| running.since_ms <= restored_ms) {
        status.failures = 0;
        status.last = Some(Ended {
            round: running.round,
            time_ms: running.round.started_ms,
            ..Ended::default()
        });
    }
    status.running.is_none() && !status.owes(requested)
}

/// Closes the running round, with the ID of its point or its error.
pub(in crate::cluster) fn end(status: &mut Status, result: Result<String, String>, now_ms: u64) {
    status.failures = if result.is_ok() {
        0
    } else {
        status.failures.saturating_add(1)
    };
    status.last = status.running.take().map(|running| Ended {
        round: running.round,
        time_ms: now_ms,
        error: result.as_ref().err().map(|error| api::shorten(error)),
        point: result.ok(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_request_starts_a_round_while_a_restore_pauses_backups() {
        let rules = Rules {
            location: "/backups".to_owned(),
            interval_ms: Some(DAY_MS),
            timeout_ms: DAY_MS,
        };
        let mut status = rules.start(Status::default(), 1, 10).unwrap();
        assert!(pause(&mut status, 1, 20));
        assert_eq!(status.running, None);
        assert_eq!(status.last.as_ref().unwrap().error, None);
        assert!(!pause(&mut status, 2, 20));
        let mut status = rules.start(status, 2, 30).unwrap();
        assert!(!pause(&mut status, 2, 20));
        end(&mut status, Err("held".to_owned()), 40);
        assert!(pause(&mut status, 2, 20));
    }
}

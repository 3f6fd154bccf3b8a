//! The leader's decisions in a drain or a reboot: the next machine, the next step, and the state to leave after a stop.

use engenho_upgrade::members::{self, Candidate};
use revoada_core::chain::{AccessChange, Event};
use revoada_core::command::Hold;
use revoada_core::{MemberId, Role};

use crate::api::{Current, End, Kind, Operation, Outcome, Step};

/// An operation that has not changed for this long is left from before a rollback or a long outage.
const STALE_MS: u64 = 25 * 3600 * 1000;
/// Maximum number of an operation's warnings.
const WARNINGS_MAX: usize = 100;

/// The decision between two machines.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Begin(MemberId),
    /// Transfer leadership, because the leader is next.
    HandOver,
    Wait(String),
    Complete,
}

/// Returns the reason why a machine must not reboot now.
pub(crate) fn blocker(operation: &Operation, id: MemberId, all: &[Candidate], in_transition: bool) -> Option<String> {
    let done = Vec::from_iter(operation.machines.iter().filter(|it| it.is_done).map(|it| it.id));
    match members::unhealthy(all, id, &done) {
        Some(member) => Some(format!("{} to be healthy", member.name)),
        None => in_transition.then(|| "a role change to end".to_owned()),
    }
}

/// Chooses the next machine of a reboot, in the order of an upgrade. One that has left the cluster is passed over.
pub(crate) fn next(operation: &Operation, all: &[Candidate], leader: MemberId, in_transition: bool) -> Next {
    let is_pending = |member: &&Candidate| (operation.machines.iter()).any(|it| it.id == member.id && !it.is_done);
    let Some(member) = all.iter().filter(is_pending).min_by_key(|it| it.order(leader)) else {
        return Next::Complete;
    };
    match blocker(operation, member.id, all, in_transition) {
        Some(reason) => Next::Wait(reason),
        None if members::must_hand_over(all, member.id, leader) => Next::HandOver,
        None => Next::Begin(member.id),
    }
}

/// Returns whether a reboot must move a member's vote first: the quorum needs it, and a standby can take it.
///
/// Otherwise the member keeps its replica. Three voters with one away are safer than a formation of one.
pub(crate) fn moves_role(id: MemberId, all: &[Candidate], may_vote: impl Fn(MemberId) -> bool) -> bool {
    let votes = Vec::from_iter(all.iter().filter(|member| member.role.votes()));
    let has_successor = (all.iter()).any(|it| it.id != id && it.is_healthy && !it.role.votes() && may_vote(it.id));
    has_successor && votes.len() < 3 && votes.iter().any(|it| it.id == id && it.role == Role::Voter)
}

/// Returns whether a machine returns to service when its operation stops early. It does not if it may be half patched,
/// or if the drain that was asked for has merely failed.
pub(crate) fn is_released(kind: Kind, outcome: Outcome, current: &Current) -> bool {
    let is_untouched = matches!(current.step, Step::Drain | Step::Recover);
    !current.was_drained && is_untouched && (kind == Kind::Reboot || outcome == Outcome::Aborted)
}

/// Returns the `promote` or `demote` that a member's drain has replaced, from the chain's events in their order.
pub(crate) fn hold_before_drain<'a>(id: MemberId, events: impl IntoIterator<Item = &'a Event>) -> Option<Hold> {
    events.into_iter().fold(None, |before, event| match event {
        Event::Access { change, .. } => match *change {
            AccessChange::Hold { member, hold } if member == id && hold != Some(Hold::Drained) => hold,
            AccessChange::Class { member, .. } if member == id => None,
            _ => before,
        },
        Event::Recover { survivor, .. } if *survivor == id => None,
        _ => before,
    })
}

impl Operation {
    pub(crate) fn is_stale(&self, now_unix_ms: u64) -> bool {
        now_unix_ms.saturating_sub(self.updated_ms) > STALE_MS
    }

    pub(crate) fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.warnings.extend(warnings);
        self.warnings.truncate(WARNINGS_MAX);
    }

    /// Ends the current step. A witness runs no command.
    pub(crate) fn advance(&mut self, is_witness: bool) {
        self.waiting_for.clear();
        let Some(current) = &mut self.current else { return };
        current.step = match (self.kind, current.step) {
            (Kind::Reboot, Step::Drain) if self.command.is_some() && !is_witness => Step::Command,
            (Kind::Reboot, Step::Drain | Step::Command) => Step::Reboot,
            (Kind::Reboot, Step::Reboot) => Step::Recover,
            _ => {
                let id = current.id;
                self.machines.iter_mut().for_each(|it| it.is_done |= it.id == id);
                self.current = None;
                return;
            }
        };
    }

    /// Decides the result. The reason says in which state the current machine is left.
    pub(crate) fn finish(&mut self, outcome: Outcome, cause: &str) {
        let mut reason = cause.to_owned();
        if let Some(current) = &self.current {
            let name = &current.name;
            if current.step == Step::Command {
                reason += "; a command that still runs is not stopped";
            }
            if !is_released(self.kind, outcome, current) {
                reason += &format!("; {name} stays drained until `engenho release {name}`");
            }
        }
        self.waiting_for.clear();
        self.end = Some(End {
            outcome,
            reason,
            is_dismissed: false,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> MemberId {
        MemberId([number; 32])
    }

    fn cluster(roles: &[Role]) -> Vec<Candidate> {
        let member = |(role, number): (&Role, u8)| Candidate {
            id: id(number),
            name: format!("n{number}"),
            role: *role,
            is_healthy: true,
            architecture: None,
        };
        roles.iter().zip(1..).map(member).collect()
    }

    /// Reads the stored form, which later releases must keep reading.
    fn reboot(all: &[Candidate]) -> Operation {
        let machines = all
            .iter()
            .map(|it| serde_json::json!({"id": it.id, "name": it.name, "isDone": false}));
        let stored = serde_json::json!({
            "id": 1, "epoch": 1, "kind": "reboot", "by": "root", "command": "true", "force": false, "timeoutS": 900,
            "machines": Vec::from_iter(machines), "current": null, "waitingFor": "", "warnings": [], "end": null,
            "updatedMs": 1,
        });
        serde_json::from_value(stored).unwrap()
    }

    fn current(id: MemberId, step: Step) -> Current {
        Current {
            id,
            name: "n1".to_owned(),
            step,
            ready_pods: Default::default(),
            was_drained: false,
            moves_role: false,
            hold: None,
            boot: None,
        }
    }

    #[test]
    fn machines_go_through_every_step_one_at_a_time_and_the_leader_last() {
        let all = cluster(&[Role::Voter, Role::Voter, Role::Witness, Role::Worker]);
        let mut operation = reboot(&all);
        let mut leader = id(1);
        let mut seen = Vec::new();
        loop {
            match next(&operation, &all, leader, false) {
                Next::Begin(member) => {
                    assert_ne!(member, leader);
                    operation.current = Some(current(member, Step::Drain));
                    let mut steps = 0;
                    while operation.current.is_some() {
                        operation.advance(member == id(3));
                        steps += 1;
                    }
                    seen.push((member.0[0], steps));
                }
                Next::HandOver => leader = id(2),
                other => break assert_eq!(other, Next::Complete),
            }
        }
        assert_eq!(seen, [(4, 4), (2, 4), (3, 3), (1, 4)]);
    }

    #[test]
    fn no_machine_reboots_while_a_voter_is_unhealthy() {
        let mut all = cluster(&[Role::Voter; 3]);
        all[2].is_healthy = false;
        let next = next(&reboot(&all), &all, id(1), false);
        assert_eq!(next, Next::Wait("n3 to be healthy".to_owned()));
    }

    #[test]
    fn only_a_sole_voter_with_a_successor_gives_up_its_role() {
        use Role::{Standby, Voter, Witness, Worker};
        for (roles, expected) in [
            (&[Voter][..], false),
            (&[Voter, Standby], true),
            (&[Voter, Voter, Witness, Standby], false),
            (&[Standby, Voter, Standby], false),
        ] {
            assert_eq!(moves_role(id(1), &cluster(roles), |_| true), expected, "{roles:?}");
        }
        assert!(!moves_role(id(1), &cluster(&[Voter, Worker]), |_| false));
    }

    #[test]
    fn aborted_drain_returns_to_the_last_promotion_or_demotion() {
        let access = |change| Event::Access { change, by: id(9) };
        let hold = |number, hold| {
            access(AccessChange::Hold {
                member: id(number),
                hold,
            })
        };
        let standby = Some(Hold::Pinned(Role::Standby));
        let class = access(AccessChange::Class {
            member: id(1),
            class: revoada_core::Class::Control,
        });
        for (since, expected) in [
            (hold(2, None), standby),
            (hold(1, Some(Hold::Drained)), standby),
            (hold(1, None), None),
            (class, None),
        ] {
            let events = [hold(1, standby), since, hold(1, Some(Hold::Drained))];
            assert_eq!(hold_before_drain(id(1), &events), expected, "{events:?}");
        }
    }

    #[test]
    fn machine_whose_command_failed_stays_drained() {
        let mut operation = reboot(&cluster(&[Role::Voter]));
        for (step, stays) in [(Step::Drain, false), (Step::Command, true), (Step::Reboot, true)] {
            operation.current = Some(current(id(1), step));
            operation.finish(Outcome::Failed, "it failed");
            let reason = &operation.end.as_ref().unwrap().reason;
            assert_eq!(reason.ends_with("until `engenho release n1`"), stays, "{reason}");
        }
        let draining = current(id(1), Step::Drain);
        assert!(is_released(Kind::Drain, Outcome::Aborted, &draining));
        assert!(!is_released(Kind::Drain, Outcome::Failed, &draining));
    }
}

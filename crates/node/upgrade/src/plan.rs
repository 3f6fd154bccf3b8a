//! The leader's next step in a rollout, as a pure function.

use revoada_core::MemberId;
use revoada_core::chain::UpgradeStep;
use revoada_core::state::Rollout;

use crate::members::{self, Candidate};

/// The leader's next step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Append this step, with this reason.
    Record(UpgradeStep, String),
    /// Transfer leadership, because only the leader remains to be upgraded.
    HandOver,
    /// Wait, for this reason.
    Wait(String),
}

/// Returns the next step. Members restart in order of role: workers, standbys, voters, and the leader last.
pub(super) fn next(rollout: &Rollout, members: &[Candidate], leader: MemberId, in_transition: bool) -> Next {
    if let Some(restart) = rollout.restart {
        let member = members.iter().find(|member| member.id == restart.member);
        let name = member.map_or("a removed member", |member| &member.name);
        return Next::Wait(format!("{name} did not come back from its restart"));
    }
    let pending = members.iter().filter(|member| !rollout.done.contains(&member.id));
    let pending = pending.filter_map(|member| Some((member, member.architecture.as_ref()?)));
    let Some((member, architecture)) = pending.min_by_key(|(member, _)| member.order(leader)) else {
        let reason = format!("{} of {} members upgraded", rollout.done.len(), members.len());
        return Next::Record(UpgradeStep::End { completed: true }, reason);
    };
    if let Some(unhealthy) = members::unhealthy(members, member.id, &rollout.done) {
        return Next::Wait(format!("{} is not healthy", unhealthy.name));
    }
    if in_transition {
        return Next::Wait("a role change does not end".to_owned());
    }
    let Some(build) = rollout.builds.iter().find(|build| build.architecture == *architecture) else {
        let reason = format!("there is no binary for {}, which is {architecture}", member.name);
        return Next::Record(UpgradeStep::End { completed: false }, reason);
    };
    if members::must_hand_over(members, member.id, leader) {
        return Next::HandOver;
    }
    let (reason, member, hash) = (format!("next {}", member.role), member.id, build.hash);
    Next::Record(UpgradeStep::Restart { member, hash }, reason)
}

#[cfg(test)]
mod tests {
    use revoada_core::chain::Build;
    use revoada_core::{Hash32, Role};

    use super::*;

    fn rollout() -> Rollout {
        let build = |architecture: &str, hash| Build {
            architecture: architecture.into(),
            hash: Hash32([hash; 32]),
        };
        Rollout {
            block: 1,
            version: "0.3.0".into(),
            builds: vec![build("amd64", 1), build("arm64", 2)],
            done: Vec::new(),
            restart: None,
            end: None,
        }
    }

    fn members() -> Vec<Candidate> {
        let member = |n: u8, role, architecture: Option<&str>| Candidate {
            id: MemberId([n; 32]),
            name: format!("n{n}"),
            role,
            is_healthy: true,
            architecture: architecture.map(str::to_owned),
        };
        vec![
            member(1, Role::Voter, Some("amd64")),
            member(2, Role::Voter, Some("arm64")),
            member(3, Role::Voter, None),
            member(4, Role::Standby, Some("amd64")),
            member(5, Role::Worker, Some("arm64")),
        ]
    }

    #[test]
    fn leader_restarts_last_and_members_that_opted_out_never() {
        let (mut rollout, mut leader, mut restarts) = (rollout(), MemberId([1; 32]), Vec::new());
        let end = loop {
            match next(&rollout, &members(), leader, false) {
                Next::Record(UpgradeStep::Restart { member, hash }, _) => {
                    assert_ne!(member, leader);
                    restarts.push((member.0[0], hash.0[0]));
                    rollout.done.push(member);
                }
                Next::HandOver => leader = MemberId([2; 32]),
                other => break other,
            }
        };
        assert_eq!(restarts, [(5, 2), (4, 1), (2, 2), (1, 1)]);
        assert_eq!(
            end,
            Next::Record(UpgradeStep::End { completed: true }, "4 of 5 members upgraded".into())
        );
    }

    #[test]
    fn no_member_restarts_while_a_voter_is_unhealthy() {
        let mut members = members();
        members[2].is_healthy = false;
        let next = next(&rollout(), &members, MemberId([1; 32]), false);
        assert_eq!(next, Next::Wait("n3 is not healthy".into()));
    }
}

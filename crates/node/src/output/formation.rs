//! The formation in `engenho status`: the wanted roles, the held ones, and the margin of the quorum.

use revoada::member::Status;
use revoada_core::Role;

use super::plural;

/// Describes the wanted formation, and also the present one if it differs.
pub(super) fn summary(cluster: &Status) -> String {
    let words = |(voters, standbys)| format!("{}, {}", plural(voters, "voter"), plural(standbys, "standby"));
    let count = |is_counted: fn(Role) -> bool| cluster.members.iter().filter(|it| is_counted(it.role)).count();
    let wanted = (cluster.formation.voters, cluster.formation.standbys);
    let present = (count(Role::votes), count(|role| role == Role::Standby));
    match wanted == present {
        true => words(wanted),
        false => format!("{} wanted; now {}", words(wanted), words(present)),
    }
}

pub(crate) const NO_QUORUM: &str = "no quorum, so writes fail";

/// Marks the status of a member without a quorum.
pub(crate) const LAST_KNOWN: &str = "this is the last known state, which may be out of date";

/// Returns a warning if failed voters have left a quorum that the next failure ends.
pub(crate) fn quorum_warning(cluster: &Status) -> Option<String> {
    let voters = Vec::from_iter(cluster.members.iter().filter(|it| it.role.votes()));
    let failed = voters
        .iter()
        .filter(|it| matches!(it.state.as_str(), "dead" | "unhealthy"));
    let failed = Vec::from_iter(failed.map(|it| it.name.as_str()));
    let has_margin = voters.len() - failed.len() > voters.len() / 2 + 1;
    (cluster.quorum && !failed.is_empty() && !has_margin).then(|| {
        format!(
            "writes stop if another voter fails: repair {}, or add a control member",
            failed.join(" and ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::example_status;

    fn cluster(members: &[(Role, &str)]) -> Status {
        let mut cluster = example_status().cluster;
        let example = cluster.members.remove(0);
        cluster.members.clear();
        for (n, (role, state)) in members.iter().enumerate() {
            let mut member = example.clone();
            (member.name, member.role, member.state) = (format!("n{n}"), *role, (*state).to_owned());
            cluster.members.push(member);
        }
        cluster
    }

    #[test]
    fn summary_shows_the_present_roles_only_if_they_differ() {
        let roles = [Role::Voter, Role::Voter, Role::Witness, Role::Standby].map(|role| (role, "alive"));
        assert_eq!(summary(&cluster(&roles)), "3 voters, 1 standby");
        assert_eq!(
            summary(&cluster(&roles[..1])),
            "3 voters, 1 standby wanted; now 1 voter, 0 standbys"
        );
    }

    #[test]
    fn warning_names_the_voters_that_used_up_the_margin() {
        let voters = |states: &str| cluster(&Vec::from_iter(states.split(' ').map(|state| (Role::Voter, state))));
        for (states, named) in [
            ("alive", None),
            ("alive alive alive", None),
            ("alive alive suspect", None),
            ("alive alive dead", Some("n2")),
            ("alive alive alive alive dead", None),
            ("alive alive alive unhealthy dead", Some("n3 and n4")),
        ] {
            let wanted =
                named.map(|it| format!("writes stop if another voter fails: repair {it}, or add a control member"));
            assert_eq!(quorum_warning(&voters(states)), wanted, "{states}");
        }
        let mut lost = voters("alive dead dead");
        lost.quorum = false;
        assert_eq!(quorum_warning(&lost), None);
    }
}

//! The formation in `engenho status`: the wanted roles and the held ones.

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
}

//! The limits of a runtime that is itself in a user namespace, as in an unprivileged LXC container.
//!
//! The kernel refuses device filters, `mknod` and a lower `oom_score_adj` there, whatever the capabilities. As with runc,
//! containers run without them: the outer container decides which devices exist.

use std::fs;
use std::ops::Range;

use crate::spec::users::Identity;

/// The user namespace that this process is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nesting {
    uids: Vec<Range<u64>>,
    gids: Vec<Range<u64>>,
    /// False if the namespace forbids setgroups(2).
    pub(crate) can_set_groups: bool,
}

impl Nesting {
    /// Returns `None` in the initial user namespace.
    pub(crate) fn detect() -> Option<Nesting> {
        let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).ok();
        Nesting::parse(&read("uid_map")?, &read("gid_map")?, &read("setgroups")?)
    }

    /// Parses the files of user_namespaces(7).
    pub(crate) fn parse(uid_map: &str, gid_map: &str, setgroups: &str) -> Option<Nesting> {
        let is_initial = uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
        (!is_initial).then(|| Nesting {
            uids: ranges(uid_map),
            gids: ranges(gid_map),
            can_set_groups: setgroups.trim() != "deny",
        })
    }

    /// Checks that a process can take this identity. `asked` are the supplemental groups of the pod, which unlike those
    /// of the image must not be dropped.
    pub(crate) fn check(&self, identity: &Identity, asked: &[i64]) -> Result<(), String> {
        let groups = match self.can_set_groups {
            true => identity.groups.as_slice(),
            false => &[],
        };
        let gids = groups
            .iter()
            .chain([&identity.gid])
            .map(|gid| ("group", *gid, &self.gids));
        for (kind, id, mapped) in [("user", identity.uid, &self.uids)].into_iter().chain(gids) {
            if !mapped.iter().any(|range| range.contains(&u64::from(id))) {
                let mapped = Vec::from_iter(mapped.iter().map(|range| format!("{}-{}", range.start, range.end - 1)));
                return Err(format!(
                    "{kind} ID {id} does not exist on this node, which is in a user namespace with the IDs {}: use one \
                     of those, or extend the ID map of the node's container",
                    mapped.join(", ")
                ));
            }
        }
        match asked.iter().find(|group| **group != i64::from(identity.gid)) {
            Some(group) if !self.can_set_groups => Err(format!(
                "group {group} cannot be added, because this node is in a user namespace that forbids setgroups: use it \
                 as runAsGroup"
            )),
            _ => Ok(()),
        }
    }
}

/// Returns the IDs that exist inside a namespace. No range is empty.
fn ranges(map: &str) -> Vec<Range<u64>> {
    let range = |line: &str| {
        let mut numbers = line
            .split_whitespace()
            .map(|number| number.parse::<u32>().ok().map(u64::from));
        let (first, length) = (numbers.next()??, numbers.nth(1)??);
        (length > 0).then_some(first..first + length)
    };
    map.lines().filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LXC: &str = "         0     100000      65536\n";

    fn identity(uid: u32, groups: &[u32]) -> Identity {
        Identity {
            uid,
            gid: groups[0],
            groups: groups.to_vec(),
            home: String::new(),
        }
    }

    #[test]
    fn only_mapped_ids_are_accepted() {
        assert_eq!(Nesting::parse("  0  0 4294967295\n", "", "allow\n"), None);
        let nesting = Nesting::parse(LXC, LXC, "allow\n").expect("a namespace");
        assert_eq!(nesting.check(&identity(65_535, &[0, 65_535]), &[65_535]), Ok(()));
        let error = nesting.check(&identity(0, &[0, 65_536]), &[]).expect_err("a refusal");
        assert!(
            error.starts_with("group ID 65536") && error.contains("0-65535"),
            "{error}"
        );
    }

    #[test]
    fn without_setgroups_only_the_groups_of_the_image_are_dropped() {
        let nesting = Nesting::parse(LXC, LXC, "deny\n").expect("a namespace");
        assert_eq!(nesting.check(&identity(0, &[7, 10]), &[7]), Ok(()));
        assert!(nesting.check(&identity(0, &[7, 10]), &[10]).is_err());
    }

    proptest! {
        #[test]
        fn user_is_accepted_if_a_line_maps_it(lines: Vec<(u8, u32, u8)>, uid in 0..600_u32) {
            let map = Vec::from_iter(lines.iter().map(|(first, outer, length)| format!("{first} {outer} {length}")));
            let nesting = Nesting::parse(&map.join("\n"), LXC, "allow").expect("a namespace");
            let holds = |(first, _, length): &(u8, u32, u8)| {
                uid.checked_sub(u32::from(*first)).is_some_and(|offset| offset < u32::from(*length))
            };
            prop_assert_eq!(nesting.check(&identity(uid, &[0]), &[]).is_ok(), lines.iter().any(holds));
        }
    }
}

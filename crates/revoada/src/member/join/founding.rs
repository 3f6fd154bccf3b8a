//! The founding rule: which machine may create the cluster of a join secret, and when. See docs/DISTRIBUTED.md.

use std::collections::BTreeSet;

use revoada_core::MemberId;

use super::greeting::{Answer, Promise, Waiter};

/// Advice for a promise that will never be fulfilled.
const START_OVER: &str = "if that is gone for good, start over with a new join secret";

/// Returns the reasons that `me` may not create the cluster. `answers` has one entry for each of `me.peers`, in order.
pub(super) fn obstacles(me: &Waiter, answers: &[Answer]) -> Vec<String> {
    let mut waiters: Vec<(&String, &Waiter)> = Vec::new();
    let mut obstacles = Vec::new();
    for (address, answer) in me.peers.iter().zip(answers) {
        match answer {
            Answer::Waiting(waiter) => waiters.push((address, waiter)),
            Answer::Member { cluster, .. } => obstacles.push(format!("{address} is in cluster {}", cluster.short())),
            Answer::Unusable(reason) => obstacles.push(format!("{address} {reason}")),
        }
    }
    #[cfg(feature = "mutations")]
    if sim_mutation::is("found-by-majority") && waiters.len() * 2 > answers.len() {
        obstacles.clear();
    }
    let is_complete = obstacles.is_empty();
    let founder = waiters.iter().find(|(_, waiter)| !waiter.is_witness);
    for (position, (address, waiter)) in waiters.iter().enumerate() {
        if waiter.peers != me.peers {
            obstacles.push(format!("{address} has other --join-peers ({})", waiter.peers.join(",")));
        }
        let is_clone = |other: &Waiter| other.key == waiter.key && other.instance != waiter.instance;
        if is_clone(me) || waiters[..position].iter().any(|(_, other)| is_clone(other)) {
            obstacles.push(format!(
                "{address} has the key of another machine, so its data directory was copied (run `engenho reset \
                 --archive` there)"
            ));
        }
        match waiter.promise {
            Some(Promise::Cluster(cluster)) => obstacles.push(format!(
                "{address} has met cluster {}, which does not answer ({START_OVER})",
                cluster.short()
            )),
            // While an address is silent, the founder may be there.
            Some(Promise::Founder(key)) if is_complete && founder.is_none_or(|(_, founder)| founder.key != key) => {
                obstacles.push(format!(
                    "{address} has promised to join the cluster of the machine with the key {}, which does not answer \
                     ({START_OVER})",
                    key.short()
                ));
            }
            _ => {}
        }
    }
    if !obstacles.is_empty() {
        return obstacles;
    }
    let machines: BTreeSet<MemberId> = waiters.iter().map(|(_, waiter)| waiter.key).collect();
    Vec::from_iter(match founder {
        _ if machines.len() < 2 => Some(
            "--join-peers names only one machine, which could not tell a reinstallation from its first start, and so \
             never creates a cluster (list at least two)"
                .to_owned(),
        ),
        None => Some("--join-peers names only witnesses, which cannot create a cluster".to_owned()),
        Some((address, founder)) if founder.key != me.key => Some(format!(
            "{address} has yet to create the cluster (if this lasts, run `engenho status` there)"
        )),
        Some(_) => None,
    })
}

/// Returns whether the processes that gave the `first` answers have all promised `me` in the `second`. Then there was a
/// moment between the rounds at which none of them knew of a cluster.
pub(super) fn have_all_promised(me: &Waiter, first: &[Answer], second: &[Answer]) -> bool {
    first.iter().zip(second).all(|pair| match pair {
        (Answer::Waiting(before), Answer::Waiting(after)) => {
            (before.key, before.instance) == (after.key, after.instance)
                && after.promise == Some(Promise::Founder(me.key))
        }
        #[cfg(feature = "mutations")]
        (Answer::Unusable(_), _) if sim_mutation::is("found-by-majority") => true,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use revoada_core::ClusterId;

    use super::*;

    fn machine(number: u8) -> Waiter {
        Waiter {
            key: MemberId([number; 32]),
            instance: number.into(),
            peers: ["a:1", "b:1", "c:1"].map(str::to_owned).into(),
            is_witness: false,
            promise: None,
        }
    }

    fn changed(number: u8, change: impl FnOnce(&mut Waiter)) -> Answer {
        let mut waiter = machine(number);
        change(&mut waiter);
        Answer::Waiting(waiter)
    }

    fn plain(number: u8) -> Answer {
        Answer::Waiting(machine(number))
    }

    fn promised(number: u8, founder: u8) -> Answer {
        changed(number, |it| {
            it.promise = Some(Promise::Founder(MemberId([founder; 32])))
        })
    }

    #[test]
    fn only_the_first_machine_that_is_no_witness_founds() {
        let founders = |answers: [Answer; 3]| {
            Vec::from_iter((1..=4).filter(|number| obstacles(&machine(*number), &answers).is_empty()))
        };
        assert_eq!(founders([1, 2, 3].map(plain)), [1]);
        assert_eq!(founders([2, 3, 2].map(plain)), [2]);
        assert_eq!(founders([plain(1), promised(2, 1), plain(3)]), [1]);
        assert_eq!(
            founders([changed(1, |it| it.is_witness = true), plain(2), plain(3)]),
            [2]
        );
        assert!(founders([1, 1, 1].map(plain)).is_empty());
    }

    #[test]
    fn one_doubtful_machine_prevents_founding_and_is_named() {
        let cluster = ClusterId([9; 32]);
        let is_revoked = false;
        for (third, expected) in [
            (Answer::Unusable("does not resolve".to_owned()), "does not resolve"),
            (Answer::Member { cluster, is_revoked }, "is in cluster"),
            (promised(3, 9), "has promised"),
            (changed(3, |it| it.promise = Some(Promise::Cluster(cluster))), "has met"),
            (changed(3, |it| it.peers.truncate(2)), "has other --join-peers"),
            (changed(2, |it| it.instance = 7), "has the key of another machine"),
        ] {
            let found = obstacles(&machine(1), &[plain(1), plain(2), third]).join("\n");
            assert!(found.starts_with(&format!("c:1 {expected}")), "{found}");
        }
    }

    #[test]
    fn promises_count_only_from_the_machines_of_the_first_round() {
        let holds = |third| {
            let second = [promised(1, 1), promised(2, 1), third];
            have_all_promised(&machine(1), &[1, 2, 3].map(plain), &second)
        };
        let thirds = [promised(3, 1), promised(4, 1), promised(3, 2), plain(3)];
        assert_eq!(thirds.map(holds), [true, false, false, false]);
    }
}

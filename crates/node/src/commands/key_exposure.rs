//! What the chain shows about a member's access to the cluster's keys.

use revoada_core::chain::{AccessChange, Bundle, Event};
use revoada_core::{Class, MemberId, Role};

use crate::output::ChainNames;

/// Whether a member has ever had the cluster's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyExposure {
    /// It was never a control member.
    Never,
    /// It was a control member. That gets the keys when a promotion begins, and the chain records only completed ones.
    Possible,
    /// It was a voter or a standby.
    Certain,
}

impl KeyExposure {
    /// Returns the exposure of the member with this name or ID prefix.
    pub(super) fn of(chain: &Bundle, wanted: &str) -> Self {
        let names = ChainNames::of(chain);
        let is_wanted = |id: &MemberId| {
            names.name(id) == wanted || wanted.len() >= 4 && id.to_string().starts_with(&wanted.to_lowercase())
        };
        let exposures = chain.blocks.iter().filter_map(|block| exposure(&block.event));
        let exposures = exposures.chain([(chain.genesis.founder, Self::Certain)]);
        let own = exposures.filter_map(|(id, exposure)| is_wanted(&id).then_some(exposure));
        own.max().unwrap_or(Self::Never)
    }

    /// Returns the line to append to the output of a command that takes away the member's trust.
    pub(super) fn warning(self) -> &'static str {
        match self {
            Self::Never => "",
            Self::Possible => {
                "\nwarning: this member got the cluster's keys if a promotion of it began and did not finish; if you no \
                 longer trust it, run `engenho rotate all --now` and replace every Secret"
            }
            Self::Certain => {
                "\nwarning: this member had the cluster's keys, which are still valid, and its disk may keep old copies \
                 of the store and add-on files; if its disk was stolen or you no longer trust it, run `engenho rotate \
                 all --now` and replace every Secret"
            }
        }
    }
}

fn exposure(event: &Event) -> Option<(MemberId, KeyExposure)> {
    match *event {
        Event::Transition {
            member,
            to: Role::Voter | Role::Standby,
            ..
        } => Some((member, KeyExposure::Certain)),
        Event::Admit {
            member, witness: false, ..
        }
        | Event::Access {
            change: AccessChange::Class {
                member,
                class: Class::Control,
            },
            ..
        } => Some((member, KeyExposure::Possible)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_members_can_have_had_the_keys() {
        let (member, name) = (MemberId([1; 32]), String::new);
        let admit = |witness| Event::Admit {
            member,
            name: name(),
            witness,
        };
        let class = |class| Event::Access {
            change: AccessChange::Class { member, class },
            by: MemberId([2; 32]),
        };
        let promote = |to| Event::Transition {
            member,
            from: Role::Worker,
            to,
            replaces: None,
        };
        for (event, wanted) in [
            (Event::AdmitNode { member, name: name() }, None),
            (admit(true), None),
            (promote(Role::Witness), None),
            (class(Class::Node), None),
            (admit(false), Some(KeyExposure::Possible)),
            (class(Class::Control), Some(KeyExposure::Possible)),
            (promote(Role::Standby), Some(KeyExposure::Certain)),
        ] {
            assert_eq!(exposure(&event), wanted.map(|wanted| (member, wanted)), "{event:?}");
        }
    }
}

//! Exposed credentials: the tickets, join secrets and keys on the disk of an expelled member, which must end with it.
//!
//! They are derived from the chain alone, so every leader continues their revocation. The expulsion's reason says whether
//! the disk is in unknown hands, because a cluster of any format level must be able to record that.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::chain::{AccessChange, Block, Event};
use revoada_core::rotation::{KeyKinds, Step};
use revoada_core::state::MeshState;
use revoada_core::{Class, Hash32, MemberId, format};

/// Start of the reason of an expulsion whose member's disk may be in unknown hands.
pub(crate) const REASON_PREFIX: &str = "disk not accounted for; ";

/// All of the cluster's keys.
pub(crate) const ALL_KEYS: KeyKinds = KeyKinds {
    ca: true,
    service_account: true,
    encryption: true,
};

/// The credentials that an expelled member may have, and that are still valid.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exposure {
    /// Tickets and join secrets.
    pub tickets: Vec<Hash32>,
    /// Keys that no completed rotation has replaced.
    pub keys: KeyKinds,
}

impl Exposure {
    /// Returns the exposure at `now_ms`.
    ///
    /// The chain cannot tell which tickets a machine was given, so all earlier ones count. A machine that was never
    /// anything but a node counts only as having those for nodes. Every control member counts as having the keys, which
    /// it gets when a promotion begins: the chain records only completed ones.
    pub fn of(state: &MeshState, now_ms: u64) -> Self {
        let Some(chain) = state.chain() else {
            return Self::default();
        };
        let history = History::of(chain.genesis_block().founder, state.blocks());
        let exposed = state.tickets(now_ms).into_iter().filter(|ticket| {
            let until = match ticket.class {
                Class::Node => history.node_tickets_until,
                Class::Control | Class::Witness => history.all_tickets_until,
            };
            let issued = history.issued.get(&ticket.id).copied().or(history.recorded_since);
            issued.is_some_and(|issued| issued < until)
        });
        Self {
            tickets: Vec::from_iter(exposed.map(|ticket| ticket.id)),
            keys: history.exposed_keys(),
        }
    }

    /// Returns whether a key has yet to be replaced.
    pub fn has_keys(&self) -> bool {
        self.keys != KeyKinds::default()
    }
}

/// Returns the keys that were exposed right after the expulsion of `member`.
pub(crate) fn keys_at_expulsion(state: &MeshState, member: &MemberId) -> KeyKinds {
    let expulsion = state
        .chain()
        .and_then(|chain| Some((chain, chain.expelled().get(member)?)));
    expulsion.map_or_else(KeyKinds::default, |(chain, departure)| {
        let blocks = &state.blocks()[..departure.block as usize];
        History::of(chain.genesis_block().founder, blocks).exposed_keys()
    })
}

/// Block indexes from one pass over the chain. 0 stands for never.
#[derive(Default)]
struct History {
    /// The last expulsion that exposes the tickets for nodes.
    node_tickets_until: u64,
    /// The last expulsion that exposes all tickets.
    all_tickets_until: u64,
    /// The last block before which an exposed member could fetch the keys.
    keys_until: u64,
    /// The request of the last completed rotation of the CA, the service account key and the encryption key.
    rotated: [u64; 3],
    issued: BTreeMap<Hash32, u64>,
    /// The block from which tickets have blocks. Those without one are older.
    recorded_since: Option<u64>,
}

impl History {
    fn of(founder: MemberId, blocks: &[Block]) -> Self {
        let mut history = Self::default();
        // For each member that has been a control member, the block that ended this, or `None` while it lasts.
        let mut controls = BTreeMap::from([(founder, None)]);
        let mut witnesses = BTreeSet::new();
        let mut requested = (KeyKinds::default(), 0);
        for block in blocks {
            let index = block.index;
            match block.event {
                Event::Admit {
                    member, witness: true, ..
                } => _ = witnesses.insert(member),
                Event::Admit { member, .. } => _ = controls.insert(member, None),
                Event::Level { level } if format::records_access(level) => {
                    _ = history.recorded_since.get_or_insert(index)
                }
                Event::Expel { member } if block.reason.starts_with(REASON_PREFIX) => {
                    history.node_tickets_until = index;
                    if controls.contains_key(&member) || witnesses.contains(&member) {
                        history.all_tickets_until = index;
                    }
                    if let Some(ended) = controls.get(&member) {
                        history.keys_until = history.keys_until.max(ended.unwrap_or(index));
                    }
                }
                Event::Access { ref change, .. } => match *change {
                    AccessChange::Class { member, class } => {
                        controls.insert(member, (class != Class::Control).then_some(index));
                    }
                    AccessChange::TicketIssued { ticket, .. } => _ = history.issued.entry(ticket).or_insert(index),
                    AccessChange::KeyRotation {
                        step: Step::Request { keys, .. },
                    } => requested = (keys, index),
                    AccessChange::KeyRotation { step: Step::Drop(_) } => history.complete(requested.0, requested.1),
                    _ => {}
                },
                _ => {}
            }
        }
        history
    }

    fn complete(&mut self, keys: KeyKinds, request: u64) {
        let replaced = [keys.ca, keys.service_account, keys.encryption];
        for (rotated, is_replaced) in self.rotated.iter_mut().zip(replaced) {
            if is_replaced {
                *rotated = request;
            }
        }
    }

    fn exposed_keys(&self) -> KeyKinds {
        let [ca, service_account, encryption] = self.rotated.map(|request| request < self.keys_until);
        KeyKinds {
            ca,
            service_account,
            encryption,
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::command::MeshCommand;

    use super::*;
    use crate::superseded::tests::{CA, TICKET, apply, expel, id, issue, rotate, saved, set_class};

    const NODE_TICKET: Hash32 = Hash32([8; 32]);

    fn expel_stolen(state: &mut MeshState, n: u8) {
        let member = id(n);
        let reason = format!("{REASON_PREFIX}stolen");
        apply(state, MeshCommand::Expel { member, reason });
    }

    fn request(state: &mut MeshState, keys: KeyKinds) {
        rotate(state, &[Step::Request { keys, grace_s: 0 }]);
    }

    fn complete(state: &mut MeshState) {
        let keys = Hash32([9; 32]);
        rotate(state, &[Step::Add(keys), Step::Switch(keys), Step::Drop(keys)]);
    }

    fn exposure(state: &MeshState) -> (Vec<Hash32>, KeyKinds) {
        let exposure = Exposure::of(state, 0);
        (exposure.tickets, exposure.keys)
    }

    #[test]
    fn exposure_follows_the_class_and_spares_later_tickets() {
        let none = KeyKinds::default();
        let after = |expel: &dyn Fn(&mut MeshState)| {
            let mut state = saved();
            issue(&mut state, NODE_TICKET, Class::Node);
            issue(&mut state, Hash32([5; 32]), Class::Witness);
            crate::superseded::tests::admit(&mut state, 5, Hash32([5; 32]));
            expel(&mut state);
            issue(&mut state, Hash32([10; 32]), Class::Control);
            issue(&mut state, Hash32([11; 32]), Class::Node);
            exposure(&state)
        };
        assert_eq!(after(&|state| expel(state, 2)), (vec![], none));
        assert_eq!(after(&|state| expel_stolen(state, 4)), (vec![NODE_TICKET], none));
        assert_eq!(
            after(&|state| expel_stolen(state, 5)),
            (vec![TICKET, NODE_TICKET], none)
        );
        assert_eq!(
            after(&|state| expel_stolen(state, 2)),
            (vec![TICKET, NODE_TICKET], ALL_KEYS)
        );
    }

    #[test]
    fn only_a_completed_rotation_that_began_after_the_expulsion_counts() {
        let mut state = saved();
        request(&mut state, ALL_KEYS);
        expel_stolen(&mut state, 2);
        complete(&mut state);
        assert_eq!(exposure(&state).1, ALL_KEYS);
        request(&mut state, CA);
        assert_eq!(exposure(&state).1, ALL_KEYS);
        complete(&mut state);
        assert_eq!(exposure(&state).1, KeyKinds { ca: false, ..ALL_KEYS });
        request(&mut state, ALL_KEYS);
        complete(&mut state);
        assert_eq!(exposure(&state).1, KeyKinds::default());
        assert_eq!(keys_at_expulsion(&state, &id(2)), ALL_KEYS);
    }

    #[test]
    fn former_control_member_exposes_the_keys_of_its_time() {
        let mut state = saved();
        set_class(&mut state, 2, Class::Node);
        request(&mut state, CA);
        complete(&mut state);
        expel_stolen(&mut state, 2);
        assert_eq!(exposure(&state), (vec![TICKET], KeyKinds { ca: false, ..ALL_KEYS }));
    }
}

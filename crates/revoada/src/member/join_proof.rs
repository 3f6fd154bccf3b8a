//! Determines which members of a chain a joining member can trust.
//!
//! A valid chain is not enough. An attacker can fetch the real chain and append blocks that admit its own keys, and
//! three such keys can seal those blocks. So a block is trusted only once an already trusted key has signed it or a
//! later block.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::chain::{Bundle, ChainState, Seal};
use revoada_core::{Class, MemberId};

/// Returns the control members as of the last block that the founder, the ticket's `issuer`, or a control member vouched for
/// by them has sealed. `bundle` must have passed [`revoada_core::chain::verify_bundle`], which checks the signatures.
pub(super) fn vouched_control_members(bundle: &Bundle, issuer: MemberId) -> BTreeSet<MemberId> {
    let Ok(mut state) = ChainState::genesis(bundle.genesis.clone()) else {
        return BTreeSet::new();
    };
    let seals: BTreeMap<u64, &Seal> = bundle.seals.iter().map(|seal| (seal.index, seal)).collect();
    let mut vouched = BTreeSet::from([bundle.genesis.founder]);
    for block in &bundle.blocks {
        if state.extend(block).is_err() {
            break;
        }
        let mut signatures = seals.get(&block.index).into_iter().flat_map(|seal| &seal.signatures);
        if signatures.any(|signature| signature.member == issuer || vouched.contains(&signature.member)) {
            let admitted = state.admitted().keys().copied();
            vouched = admitted.filter(|id| state.class(id) == Some(Class::Control)).collect();
        }
    }
    vouched
}

#[cfg(test)]
mod tests {
    use revoada_core::Hash32;
    use revoada_core::chain::{Checkpoint, Event, Genesis, sign_seal, verify_bundle};
    use revoada_core::key::SecretKey;

    use super::*;

    fn key(number: u8) -> SecretKey {
        SecretKey::from_bytes(&[number; 32])
    }

    /// Returns the trusted keys of a valid chain founded by key 0. Each step admits a key, and lists the keys that seal
    /// its block.
    fn vouched(issuer: u8, steps: &[(u8, &[u8])]) -> Vec<u8> {
        let genesis = Genesis {
            founder: key(0).member_id(),
            founder_name: "n0".into(),
            created_ms: 0,
            salt: Hash32([0; 32]),
        };
        let mut state = ChainState::genesis(genesis.clone()).unwrap();
        let (mut blocks, mut seals) = (Vec::new(), Vec::new());
        for (number, signers) in steps {
            let admit = Event::Admit {
                member: key(*number).member_id(),
                name: format!("n{number}"),
                witness: false,
            };
            let block = state.next_block(admit, "", 1, 1, 0);
            state.extend(&block).unwrap();
            let sign = |signer: &u8| sign_seal(&key(*signer), state.cluster(), block.index, block.hash());
            if !signers.is_empty() {
                seals.push(Seal::assemble(block.index, block.hash(), signers.iter().map(sign)));
            }
            blocks.push(block);
        }
        let mut checkpoint = Checkpoint::new(&state);
        checkpoint.sign(&key(steps[steps.len() - 1].0)).unwrap();
        let bundle = Bundle::new(genesis, blocks, seals, checkpoint.to_string());
        verify_bundle(&bundle, Some(state.cluster())).unwrap();
        let vouched = vouched_control_members(&bundle, key(issuer).member_id());
        (0..10)
            .filter(|number| vouched.contains(&key(*number).member_id()))
            .collect()
    }

    #[test]
    fn appended_keys_do_not_count_even_if_they_seal_each_other() {
        assert_eq!(vouched(0, &[(1, &[0, 1]), (7, &[])]), [0, 1]);
        assert_eq!(vouched(0, &[(1, &[0, 1]), (7, &[]), (8, &[]), (9, &[7, 8, 9])]), [0, 1]);
    }

    #[test]
    fn later_seal_vouches_for_earlier_blocks() {
        assert_eq!(vouched(0, &[(1, &[0, 1]), (2, &[]), (3, &[1, 2, 3])]), [0, 1, 2, 3]);
        assert_eq!(vouched(2, &[(1, &[]), (2, &[1, 2])]), [0, 1, 2]);
    }
}

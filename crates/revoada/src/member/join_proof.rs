//! Determines which members of a chain a joining member can trust.
//!
//! A valid chain is not enough. An attacker can fetch the real chain and append blocks that admit its own keys, and
//! three such keys can seal those blocks. So a block is trusted only once an already trusted key has signed it or a
//! later block.
//!
//! A former control member has such a key, and could leave out its own removal. So the chain must contain the ticket's
//! anchor, and only the control members as of that block are trusted from there on.

use std::collections::{BTreeMap, BTreeSet};

use revoada_core::chain::{Bundle, ChainState, Seal};
use revoada_core::{Class, Hash32, MemberId};

/// Returns the control members as of the last block that is the ticket's `anchor`, or that the founder, the ticket's
/// `issuer`, or a control member vouched for by them has sealed. Returns `None` if the chain lacks the anchor.
///
/// `bundle` must have passed [`revoada_core::chain::verify_bundle`], which checks the signatures.
pub(super) fn vouched_control_members(
    bundle: &Bundle,
    issuer: MemberId,
    anchor: Option<Hash32>,
) -> Option<BTreeSet<MemberId>> {
    let mut state = ChainState::genesis(bundle.genesis.clone()).ok()?;
    let seals: BTreeMap<u64, &Seal> = bundle.seals.iter().map(|seal| (seal.index, seal)).collect();
    let mut vouched = BTreeSet::from([bundle.genesis.founder]);
    let mut is_anchored = anchor.is_none();
    for block in &bundle.blocks {
        if state.extend(block).is_err() {
            break;
        }
        let is_anchor = anchor == Some(state.head());
        is_anchored |= is_anchor;
        let mut signatures = seals.get(&block.index).into_iter().flat_map(|seal| &seal.signatures);
        if is_anchor || signatures.any(|signature| signature.member == issuer || vouched.contains(&signature.member)) {
            let admitted = state.admitted().keys().copied();
            vouched = admitted.filter(|id| state.class(id) == Some(Class::Control)).collect();
        }
    }
    is_anchored.then_some(vouched)
}

#[cfg(test)]
mod tests {
    use revoada_core::chain::{Checkpoint, Event, Genesis, sign_seal, verify_bundle};
    use revoada_core::key::SecretKey;

    use super::*;

    fn key(number: u8) -> SecretKey {
        SecretKey::from_bytes(&[number; 32])
    }

    /// Returns a valid chain founded by key 0. Each step admits a key or, if it is admitted, removes it, and lists the
    /// keys that seal its block.
    fn chain(steps: &[(u8, &[u8])]) -> Bundle {
        let genesis = Genesis {
            founder: key(0).member_id(),
            founder_name: "n0".into(),
            created_ms: 0,
            salt: Hash32([0; 32]),
        };
        let mut state = ChainState::genesis(genesis.clone()).unwrap();
        let (mut blocks, mut seals) = (Vec::new(), Vec::new());
        for (number, signers) in steps {
            let member = key(*number).member_id();
            let event = match state.member(&member) {
                Some(_) => Event::Leave { member },
                None => Event::Admit {
                    member,
                    name: format!("n{number}"),
                    witness: false,
                },
            };
            let block = state.next_block(event, "", 1, 1, 0);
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
        bundle
    }

    fn anchored(bundle: &Bundle, issuer: u8, anchor: Option<Hash32>) -> Option<Vec<u8>> {
        let vouched = vouched_control_members(bundle, key(issuer).member_id(), anchor)?;
        Some(Vec::from_iter(
            (0..10).filter(|number| vouched.contains(&key(*number).member_id())),
        ))
    }

    fn vouched(issuer: u8, steps: &[(u8, &[u8])]) -> Vec<u8> {
        anchored(&chain(steps), issuer, None).unwrap()
    }

    #[test]
    fn former_member_cannot_hide_its_removal_from_an_anchored_ticket() {
        let real = chain(&[(1, &[0, 1]), (1, &[]), (2, &[])]);
        let anchor = Some(real.blocks[2].hash());
        assert_eq!(anchored(&real, 0, anchor), Some(vec![0, 2]));
        let truncated = chain(&[(1, &[0, 1])]);
        let forked = chain(&[(1, &[0, 1]), (7, &[]), (8, &[]), (9, &[1, 7, 8])]);
        for false_chain in [truncated, forked] {
            assert!(anchored(&false_chain, 0, None).unwrap().contains(&1));
            assert_eq!(anchored(&false_chain, 0, anchor), None);
        }
        // The real blocks without their later seals, and then a forged admission.
        let extended = chain(&[(1, &[0, 1]), (1, &[]), (2, &[]), (1, &[])]);
        assert_eq!(anchored(&extended, 0, anchor), Some(vec![0, 2]));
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

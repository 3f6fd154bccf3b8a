//! Questions about the past of a verified bundle.

use revoada_core::chain::{Block, Bundle, ChainState, SplitBrainProof};

fn replay(bundle: &Bundle, includes: impl Fn(&&Block) -> bool) -> Option<ChainState> {
    let mut state = ChainState::genesis(bundle.genesis.clone()).ok()?;
    bundle
        .blocks
        .iter()
        .take_while(includes)
        .try_for_each(|block| state.extend(block))
        .ok()?;
    Some(state)
}

/// Returns the members and roles before the first block that was proposed after `unix_ms`, or `None` if the cluster did
/// not exist yet.
pub fn state_at(bundle: &Bundle, unix_ms: u64) -> Option<ChainState> {
    replay(bundle, |block| block.proposed_ms <= unix_ms).filter(|_| bundle.genesis.created_ms <= unix_ms)
}

/// Checks that members of this chain have sealed both blocks of the proof.
pub fn verify_fork(bundle: &Bundle, proof: &SplitBrainProof) -> Result<(), String> {
    let before = replay(bundle, |block| block.index < proof.left.block.index).ok_or("the chain is invalid")?;
    let admitted = Vec::from_iter(before.admitted().keys().copied());
    proof
        .verify(before.cluster(), &admitted)
        .map_err(|error| error.to_string())
}

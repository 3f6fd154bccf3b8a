//! Search for a fork between two copies of the chain.

use super::MeshState;
use crate::chain::{Block, ChainState, SealedBlock, SplitBrainProof};

impl MeshState {
    /// Returns the first pair of sealed blocks in which the two chains differ. `other` is not trusted: its seal must be
    /// from members that this chain admits.
    pub fn conflict_with(&self, other: &Self) -> Option<SplitBrainProof> {
        let mut before = ChainState::genesis(self.chain()?.genesis_block().clone()).ok()?;
        for (own, theirs) in self.blocks().iter().zip(other.blocks()) {
            if own != theirs
                && let Some((left, right)) = self.sealed(own).zip(other.sealed(theirs))
            {
                let (proof, admitted) = (
                    SplitBrainProof { left, right },
                    Vec::from_iter(before.admitted().keys().copied()),
                );
                if proof.verify(before.cluster(), &admitted).is_ok() {
                    return Some(proof);
                }
            }
            before.extend(own).ok()?;
        }
        None
    }

    fn sealed(&self, block: &Block) -> Option<SealedBlock> {
        Some(SealedBlock {
            seal: self.seals().get(&block.index)?.clone(),
            block: block.clone(),
        })
    }
}
